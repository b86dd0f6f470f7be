package results

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	"fermata/cmd/internal/sparse"
	"fermata/protocol/fault"
)

// put lets create make a result under a temporary name, and then gives it its spot.
func (h *host) put(it item, s spot, create func(part string) error) (err error) {
	part := h.partOf(s.name)
	_ = h.root.Remove(part)
	defer func() {
		if err != nil {
			_ = h.root.Remove(part) // it may not exist
		}
	}()
	if err := create(part); err != nil {
		return err
	}
	made, err := h.root.Lstat(part)
	if err != nil {
		return err
	}
	h.journal.add(it, s, made)
	switch now, err := h.root.Lstat(s.name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case s.there == nil || copyMark(s.name, now) != copyMark(s.name, s.there):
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

// occupy gives a result a vacant name. Unlike a rename, a link spares what another job has just put there.
func (h *host) occupy(part, name string) error {
	switch err := h.root.Link(part, name); {
	case err == nil:
		return h.root.Remove(part)
	case errors.Is(err, fs.ErrExist) || h.has(name):
		return errOvertaken
	default: // the file system may have no hard links
		return h.root.Rename(part, name)
	}
}

var errOvertaken = fault.New(fault.Exists, "it has changed here during the copy")

// partOf returns the temporary name of a result. The next attempt chooses the same, and so removes what a kill has
// left. Other jobs choose another.
func (h *host) partOf(name string) string {
	m := markOf(h.aside + "/" + name)
	return path.Join(path.Dir(name), fmt.Sprintf(".fermata-%x.part", m[:8]))
}

// removeSecondName removes the temporary name that a complete result has if put was killed.
func (h *host) removeSecondName(name string, there fs.FileInfo) {
	if there.Sys().(*syscall.Stat_t).Nlink > 1 {
		_ = h.root.Remove(h.partOf(name)) // it seldom exists
	}
}

// putFile lets fill write the data of a file. It syncs the file, and reads it back.
func (h *host) putFile(it item, s spot, c content, fill func(io.WriterAt) error) error {
	return h.put(it, s, func(part string) (err error) {
		perm := it.perm()
		mode, inherits := inheritedMode(it, s)
		if inherits {
			perm = mode.Perm()
		}
		f, err := h.root.OpenFile(part, os.O_RDWR|os.O_CREATE|os.O_EXCL, perm)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		if err := fill(sparse.Writer{To: f}); err != nil {
			return err
		}
		if inherits {
			err = f.Chmod(perm) // whatever the umask says
		}
		err = errors.Join(err, f.Truncate(c.Size), h.root.Chtimes(part, time.Time{}, it.modified), f.Sync())
		if err != nil {
			return err
		}
		if same, err := c.isIn(f); !same {
			return errors.Join(err, fault.New(fault.Corrupt, "its copy has another digest than the guest has computed"))
		}
		return nil
	})
}

// inheritedMode returns the permissions of an input that the script has changed.
func inheritedMode(it item, s spot) (fs.FileMode, bool) {
	before, _ := it.staged()
	if s.there == nil || !s.there.Mode().IsRegular() || !before.isFile() {
		return 0, false
	}
	return modeChange{before.perm(), it.perm()}.applied(s.there.Mode()), true
}

// holds returns the function with which spotFor compares a file. It syncs a file that will serve as the copy.
func (h *host) holds(c content) func(name string, there fs.FileInfo) bool {
	return func(name string, there fs.FileInfo) bool {
		if !there.Mode().IsRegular() || there.Size() != c.Size {
			return false
		}
		f, err := h.root.Open(name)
		if err != nil {
			return false
		}
		defer func() { _ = f.Close() }() // only read
		same, _ := c.isIn(f)             // after an error, it is not
		return same && f.Sync() == nil
	}
}

// adopt takes a file with the right content for the copy of a result.
func (h *host) adopt(it item, s spot) {
	h.removeSecondName(s.name, s.there)
	if s.owned && s.there.Mode().IsRegular() && h.mayReplace(it, it.name, s) == nil {
		// The content is what matters, and the file may belong to somebody else.
		if mode, inherits := inheritedMode(it, s); inherits && mode != s.there.Mode() {
			_ = h.root.Chmod(s.name, mode)
		}
		if before, _ := it.staged(); !before.modified.Equal(it.modified) {
			_ = h.root.Chtimes(s.name, time.Time{}, it.modified)
		}
		if now, err := h.root.Lstat(s.name); err == nil {
			h.journal.add(it, s, now)
		}
	} else if h.journal.isCopy(s.name, s.there) {
		h.journal.add(it, s, s.there)
	}
}
