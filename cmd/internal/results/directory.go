package results

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/jobstate"
	"fermata/internal/dirsync"
	"fermata/protocol/text"
)

// directory makes a directory for the results of a guest, and returns its name without symbolic links.
func (h *host) directory(s *survey, name string) (string, error) {
	h.mu.Lock()
	dir, known := h.dirs[name]
	h.mu.Unlock()
	if known {
		return dir, nil
	}
	parent, err := h.directory(s, path.Dir(name))
	if err != nil {
		return "", err
	}
	if dir = path.Join(parent, path.Base(name)); h.rules.isReserved(dir) {
		return "", errReserved
	}
	there, err := h.root.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		if err = h.rules.makeDirectory(s, name, dir); err == nil || errors.Is(err, fs.ErrExist) {
			there, err = h.root.Lstat(dir)
		}
	}
	switch {
	case err != nil:
		return "", err
	case there.IsDir():
	case there.Mode()&fs.ModeSymlink == 0:
		return "", taken(text.Shown(name) + " is no directory here")
	case !h.rules.follows(s, name) || h.journal.isCopy(dir, there):
		return "", taken(text.Shown(name) + " is a link here")
	default:
		if dir, err = h.followed(dir); err != nil {
			return "", err
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dirs[name] = dir
	return dir, nil
}

// nameInGuest undoes what amongNames has put before a name.
func (h *host) nameInGuest(name string) string {
	rest, isAside := strings.CutPrefix(name, h.aside)
	if parts := strings.SplitN(rest, "/", 3); len(parts) == 3 && isAside {
		return parts[2]
	}
	return name
}

// followed returns the directory to which a link of the user leads.
func (h *host) followed(link string) (string, error) {
	end, err := filepath.EvalSymlinks(filepath.Join(h.path, link))
	name, inside := below(h.path, end)
	if err != nil || !inside {
		return "", taken(text.Shown(link) + " leads out of the job's directory")
	}
	if there, err := h.root.Lstat(name); err != nil || !there.IsDir() {
		return "", taken(text.Shown(link) + " is no directory here")
	}
	if jobstate.IsNotes(name) {
		return "", errReserved
	}
	return name, nil
}

// modeChange is what a script has done to permissions. The bits that it has left alone may differ on this machine.
type modeChange struct{ from, to fs.FileMode }

func (c modeChange) applied(mode fs.FileMode) fs.FileMode { return mode&^(c.from&^c.to) | c.to&^c.from }

// takeDirectory makes the directory of a result.
func (h *host) takeDirectory(it item) error {
	before, _ := it.staged()
	change := modeChange{it.perm() | 0o700, it.perm()}
	if before.isDir() {
		change.from = before.perm()
	}
	_, err := h.amongNames(it, func(name string) error {
		dir, err := h.directory(it.from, name)
		if _, isTaken := errors.AsType[taken](err); isTaken && before.isDir() {
			return nil // its new entries make one aside
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		if _, known := h.modes[dir]; err == nil && !known && change.from != change.to && dir != "." {
			h.modes[dir] = change
		}
		return err
	})
	return err
}

// setDirectoryModes goes from the bottom up, because it may take the permission to enter.
func (h *host) setDirectoryModes() (err error) {
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(h.modes))) {
		there, e := h.root.Lstat(dir)
		if e == nil {
			e = h.root.Chmod(dir, h.modes[dir].applied(there.Mode()))
		}
		if !errors.Is(e, fs.ErrPermission) { // the directory belongs to somebody else
			err = errors.Join(err, e)
		}
	}
	return err
}

func (h *host) toSync() []string {
	names := slices.AppendSeq(slices.Collect(maps.Values(h.dirs)), maps.Keys(h.filled))
	slices.Sort(names)
	return slices.Compact(names)
}

// sync makes the names in all directories that are in use durable.
func (h *host) sync(ctx context.Context) error {
	var all errgroup.Group
	all.SetLimit(filesAtOnce)
	for _, name := range h.toSync() {
		all.Go(func() error {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return syncDirectory(h.root, name)
		})
	}
	return all.Wait()
}

func syncDirectory(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(dirsync.OfUser(dir, ""), dir.Close())
}
