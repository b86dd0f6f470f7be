package packstore

import (
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"fermata/imageio/damage"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
)

// Withdrawal takes packs out of use, in three steps:
//
//  1. Condemn renames a pack, so that no new round can begin to rely on it.
//  2. The caller reads the catalog again. It now shows every round that relied on the
//     pack before.
//  3. The caller removes or moves the pack, or gives it back if a round needs it.
//
// Another process may take over a condemned pack at any time, because it cannot know
// whether this process is still alive. Methods return false if that has happened.
//
// Concurrency: one goroutine at a time.
type Withdrawal struct {
	store   *Store
	token   string          // makes the names of condemned packs unique to this Withdrawal
	touched map[string]bool // directories with changes that are not durable yet
}

// Withdraw begins to take packs out of use.
func (s *Store) Withdraw() (*Withdrawal, error) {
	token, err := s.files.Names.Token()
	if err != nil {
		return nil, err
	}
	return &Withdrawal{store: s, token: token, touched: map[string]bool{}}, nil
}

// Condemn condemns a pack that is final, or takes over a pack that another process has
// condemned.
func (w *Withdrawal) Condemn(f File) (bool, error) {
	return w.rename(f.ID, w.store.pathOf(f), w.store.condemnedPath(f.ID, w.token))
}

// CondemnFinal condemns a final pack.
func (w *Withdrawal) CondemnFinal(id pack.ID) (bool, error) {
	return w.rename(id, w.store.path(id), w.store.condemnedPath(id, w.token))
}

// GiveBack undoes Condemn.
func (w *Withdrawal) GiveBack(id pack.ID) (bool, error) {
	return w.rename(id, w.store.condemnedPath(id, w.token), w.store.path(id))
}

// Move redirects readers from a condemned pack to another one. The old bytes stay until
// SettleMove.
func (w *Withdrawal) Move(id, to pack.ID) (bool, error) {
	return w.rename(id, w.store.condemnedPath(id, w.token), w.store.movedPath(id, to))
}

func (w *Withdrawal) rename(id pack.ID, from, to string) (bool, error) {
	err := w.store.files.FS.Rename(from, to)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	w.touched[w.store.shard(id)] = true
	return true, nil
}

// Remove removes a condemned pack.
func (w *Withdrawal) Remove(id pack.ID) (bool, error) {
	return w.remove(w.store.condemnedPath(id, w.token))
}

// RemoveFile removes a file that is not a final pack: an unfinished pack, a mark, or the
// record of a move.
func (w *Withdrawal) RemoveFile(f File) (bool, error) { return w.remove(w.store.pathOf(f)) }

func (w *Withdrawal) remove(path string) (bool, error) {
	err := w.store.files.FS.Remove(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	w.touched[filepath.Dir(path)] = true
	return true, nil
}

// Sync makes all changes since the last Sync durable.
func (w *Withdrawal) Sync() error {
	var errs []error
	for _, dir := range slices.Sorted(maps.Keys(w.touched)) {
		errs = append(errs, w.store.files.FS.SyncDir(dir))
	}
	clear(w.touched)
	return errors.Join(errs...)
}

// takeBack gives a pack that another process has condemned its final name. To that process, this is the same as
// if another sweep had taken the pack over.
//
// On error: fs.ErrNotExist if the pack has been removed or has moved.
func (s *Store) takeBack(id pack.ID) error {
	for range renames {
		names, err := s.files.List(s.shard(id))
		if err != nil {
			return err
		}
		i := slices.IndexFunc(names, func(name string) bool {
			f, ok := parseName(name)
			return ok && f.ID == id && f.State == Condemned
		})
		if i < 0 {
			break
		}
		err = s.files.FS.Rename(filepath.Join(s.shard(id), names[i]), s.path(id))
		if err == nil {
			return s.files.FS.SyncName(s.path(id))
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	_, err := s.Size(id) // it may have been given back meanwhile
	return err
}

// SizeOf returns the length of a file of the store.
func (s *Store) SizeOf(f File) (int64, error) {
	info, err := s.files.FS.Stat(s.pathOf(f))
	return info.Size, err
}

// Written returns when a file of the store was last written.
func (s *Store) Written(f File) (time.Time, error) {
	info, err := s.files.FS.Stat(s.pathOf(f))
	return info.Modified, err
}

// SettleMove completes a move. If the new pack exists, it frees the bytes of the old one
// and returns how many those are. If the new pack is gone, it gives the old pack its
// name back: that happens if the process that moved it was killed.
//
// Several processes may call it at once, for any pack that is needed.
func (s *Store) SettleMove(id, to pack.ID) (freed int64, err error) {
	path, dir := s.movedPath(id, to), s.shard(id)
	info, err := s.files.FS.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size == 0 {
		return 0, nil // another process has settled it
	}
	if err != nil {
		return 0, err
	}
	if err := s.files.FS.SyncDir(dir); err != nil { // the process that renamed it may have died before its own sync
		return 0, err
	}
	actual, err := s.Follow(to)
	if errors.Is(err, damage.ErrCorrupt) && errors.Is(err, fs.ErrNotExist) {
		if err := s.files.FS.Rename(path, s.path(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		return 0, s.files.FS.SyncDir(dir)
	}
	if err != nil {
		return 0, err
	}
	if _, err := s.Size(actual); errors.Is(err, fs.ErrNotExist) {
		return 0, nil // condemned by a sweep, which will give it back
	} else if err != nil {
		return 0, err
	}
	token, err := s.files.Names.Token()
	if err != nil {
		return 0, err
	}
	empty := filepath.Join(dir, id.String()+emptyInfix+token)
	if err := vfs.WriteFile(s.files.FS, empty, nil); err != nil {
		return 0, err
	}
	if err := s.files.FS.Rename(empty, path); errors.Is(err, fs.ErrNotExist) {
		return 0, nil // a sweep removed the file as a leftover; the next sweep settles the move
	} else if err != nil {
		return 0, err
	}
	return info.Size, s.files.FS.SyncDir(dir)
}

// Replace redirects readers from a missing pack to another one. It returns false if a
// sweep has removed the other pack meanwhile.
func (s *Store) Replace(gone, by pack.ID) (bool, error) {
	dir, path := s.shard(gone), s.movedPath(gone, by)
	if err := s.files.Ensure(dir); err != nil {
		return false, err
	}
	// The order is the same as for a move: first create the name, then check that the
	// new pack exists. So a concurrent sweep either sees the name, or has already taken
	// the new pack, which the check notices.
	if err := vfs.WriteFile(s.files.FS, path, nil); err != nil {
		return false, err
	}
	if err := s.files.FS.SyncDir(dir); err != nil {
		return false, err
	}
	if _, err := s.Size(by); errors.Is(err, fs.ErrNotExist) {
		return false, errors.Join(s.files.FS.Remove(path), s.files.FS.SyncDir(dir))
	} else if err != nil {
		return false, err
	}
	return true, nil
}
