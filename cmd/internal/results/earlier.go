package results

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"fermata/protocol/fault"
)

const (
	// earlierDir lies beside the directories of the guests, none of which can have this name.
	earlierDir = "before.job"
	// maxEarlier bounds the versions of one file that a series of jobs with one key keeps.
	maxEarlier = 10_000
)

// keepEarlier moves the file aside that a result is about to replace, if the guest never had it. The script may have
// appended to that name, so the result may lack what the file holds. A pattern says that the user expects a new file.
func (h *host) keepEarlier(it item, s spot) error {
	_, wasStaged := it.staged()
	if wasStaged || len(it.from.cfg.Out) > 0 || !s.there.Mode().IsRegular() || s.there.Size() == 0 ||
		h.journal.isCopy(s.name, s.there) {
		return nil
	}
	for n := 1; n <= maxEarlier; n++ {
		dir, err := h.directory(it.from, path.Join(h.nthAside(n), earlierDir, path.Dir(s.name)))
		if _, isTaken := errors.AsType[taken](err); isTaken {
			continue
		} else if err != nil {
			return err
		}
		name := path.Join(dir, path.Base(s.name))
		if _, err := h.root.Lstat(name); err == nil {
			continue
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := h.root.Rename(s.name, name); err != nil {
			return err
		}
		h.mu.Lock()
		h.earlier = append(h.earlier, name)
		h.mu.Unlock()
		return nil
	}
	return fault.New(fault.Exists, "%s has no place for its earlier version", h.aside)
}

// nthAside returns the name of a directory for what cannot have its own name. n begins with 1.
func (h *host) nthAside(n int) string {
	if n == 1 {
		return h.aside
	}
	return fmt.Sprint(h.aside, ".", n)
}
