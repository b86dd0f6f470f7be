package packstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/damage"
	"fermata/imageio/pack"
)

// Condition is what Inspect has found out about a pack. The zero value says that it has not got that far.
type Condition struct {
	Usable  bool      // it is final, and has no mark of damage
	Absent  bool      // it does not have its final name
	Marked  bool      // it has a mark of damage
	Written time.Time // zero: unknown
}

// Inspect finds out whether new rounds may rely on packs. It makes two calls for each, and lists no directory.
//
// On error: the result is valid as far as it goes.
func (s *Store) Inspect(ctx context.Context, ids []pack.ID) ([]Condition, error) {
	all := make([]Condition, len(ids))
	return all, each(ctx, ids, func(i int, id pack.ID) error {
		_, err := s.files.Unguarded().Stat(s.damagedPath(id))
		marked := err == nil
		if !marked && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		info, err := s.files.FS.Stat(s.path(id))
		absent := errors.Is(err, fs.ErrNotExist)
		if err != nil && !absent {
			return err
		}
		all[i] = Condition{Usable: !absent && !marked, Absent: absent, Marked: marked, Written: info.Modified}
		return nil
	})
}

// Usable reports for each pack whether new rounds may rely on it; see Inspect.
func (s *Store) Usable(ctx context.Context, ids []pack.ID) ([]bool, error) {
	all, err := s.Inspect(ctx, ids)
	usable := make([]bool, len(ids))
	for i, c := range all {
		usable[i] = c.Usable
	}
	return usable, err
}

// Require checks that new rounds can rely on packs. It takes back those that are condemned, but still whole.
//
// On error: ErrPackMissing.
func (s *Store) Require(ctx context.Context, names []string) error {
	ids, err := ParseIDs(names)
	if err != nil {
		return err
	}
	return each(ctx, ids, func(_ int, id pack.ID) error {
		_, err := s.Size(id)
		if errors.Is(err, fs.ErrNotExist) {
			err = s.takeBack(id)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return ErrPackMissing
		}
		return err
	})
}

// each does something with several packs at a time, until that fails for one.
func each(ctx context.Context, ids []pack.ID, do func(i int, id pack.ID) error) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(metadataReaders)
	for i, id := range ids {
		if running.Err() != nil {
			break
		}
		g.Go(func() error {
			if running.Err() != nil {
				return nil
			}
			if err := do(i, id); err != nil {
				return fmt.Errorf("%s: %w", pack.Name(id), err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// Reach returns an error unless the directory of all packs answers. It may be on another server than the rest of the
// repository.
func (s *Store) Reach() error {
	dir, err := s.files.FS.Open(s.dir())
	if errors.Is(err, fs.ErrNotExist) { // Create makes it again
		return nil
	}
	if err != nil {
		return err
	}
	return dir.Close()
}

// Successors returns what Follow does for each of some packs, and leaves out those that are gone. It lists the
// directory of each that is not final.
func (s *Store) Successors(ctx context.Context, ids []pack.ID) (map[pack.ID]pack.ID, error) {
	found := make([]pack.ID, len(ids))
	err := each(ctx, ids, func(i int, id pack.ID) (err error) {
		if found[i], err = s.Follow(id); errors.Is(err, damage.ErrCorrupt) {
			found[i], err = pack.ID{}, nil
		}
		return err
	})
	to := map[pack.ID]pack.ID{}
	for i, id := range found {
		if id != (pack.ID{}) {
			to[ids[i]] = id
		}
	}
	return to, err
}
