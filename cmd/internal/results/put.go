package results

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

var errOvertaken = fault.New(fault.Exists, "it has changed here during the copy")

// put lets create make a result under a temporary name, and then gives it its spot.
func (h *host) put(it item, s spot, create func(part string) error) error {
	part := h.partOf(s.name)
	h.removePart(s.name)
	defer h.removePart(s.name)
	if err := create(part); err != nil {
		return err
	}
	made, err := h.root.Lstat(part)
	if err != nil {
		return err
	}
	h.journal.add(it, s, made)
	if s.there == nil {
		return h.occupy(part, s.name)
	}
	if part, err = h.takeTurn(part, s.name); err != nil {
		return err
	}
	switch now, err := h.root.Lstat(s.name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case copyMark(s.name, now) != copyMark(s.name, s.there):
		return errOvertaken
	case !h.mustKeep(it, s):
		return h.root.Rename(part, s.name)
	default:
		if err := h.keepEarlier(it, s); err != nil {
			return err
		}
	}
	return h.occupy(part, s.name)
}

// takeTurn keeps other jobs from replacing a file between our last look at it and our rename. It links part to a name
// that all jobs agree on, and returns that. The turn ends when that name goes. Unlike a lock, a link excludes the jobs
// of other machines on every shared file system.
func (h *host) takeTurn(part, name string) (string, error) {
	turn := turnOf(name)
	switch err := h.root.Link(part, turn); {
	case err == nil:
		return turn, nil
	case errors.Is(err, fs.ErrExist) || h.has(turn):
		return "", fault.New(fault.Exists, "another job is replacing it; if none is, remove %s", text.Shown(turn))
	default: // the file system may have no hard links
		return part, nil
	}
}

// occupy gives a result a vacant name. Unlike a rename, a link spares what another job has just put there.
func (h *host) occupy(part, name string) error {
	switch err := h.root.Link(part, name); {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrExist) || h.has(name):
		return errOvertaken
	default: // the file system may have no hard links
		return h.root.Rename(part, name)
	}
}

// partOf returns the temporary name of a result. The next attempt chooses the same, and so removes what a kill has
// left. Other jobs choose another, also those of other users with the same key.
func (h *host) partOf(name string) string {
	return hiddenBeside(name, fmt.Sprintf("%d %s/%s", h.user, h.aside, name), "part")
}

func turnOf(name string) string { return hiddenBeside(name, path.Base(name), "turn") }

func hiddenBeside(name, key, kind string) string {
	m := markOf(key)
	return path.Join(path.Dir(name), fmt.Sprintf(".fermata-%x.%s", m[:8], kind))
}

// removePart removes the temporary name of a result, and ends its turn, if it has them.
func (h *host) removePart(name string) {
	part := h.partOf(name)
	ours, err := h.root.Lstat(part)
	if err != nil {
		return
	}
	if turn, err := h.root.Lstat(turnOf(name)); err == nil && os.SameFile(ours, turn) {
		if h.root.Remove(turnOf(name)) != nil {
			return // the next attempt needs the part to know its turn
		}
	}
	_ = h.root.Remove(part) // the next attempt tries again
}
