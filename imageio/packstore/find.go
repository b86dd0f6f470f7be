package packstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/damage"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
)

// MaxMoves is the maximum length of a chain of moved packs. Each move at least halves a
// pack, so no chain gets that long.
const MaxMoves = 64

// MovedError means that the bytes of pack ID are gone. The objects that were still needed
// are in pack To.
type MovedError struct{ ID, To pack.ID }

func (e *MovedError) Error() string {
	return fmt.Sprintf("%s has moved to %s", pack.Name(e.ID), pack.Name(e.To))
}

// FaultClass returns the class of errors for which a retry succeeds.
func (e *MovedError) FaultClass() string { return "busy" }

// find returns the path of a finalised pack. Packs that are being withdrawn must stay
// readable even if the process that withdraws them dies. So find also returns a pack that a
// sweep has condemned, and a moved pack whose old bytes still exist.
//
// On error: *MovedError, or damage that wraps fs.ErrNotExist if there is no pack with this
// ID: callers have a manifest that needs it.
func (s *Store) find(id pack.ID) (string, error) {
	final := s.path(id)
	_, err := s.files.FS.Stat(final)
	if err == nil {
		return final, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%s: %w", pack.Name(id), err)
	}
	names, lerr := s.files.List(s.shard(id))
	if lerr != nil {
		return "", fmt.Errorf("%s: %w", pack.Name(id), lerr)
	}
	var moved *File
	for _, name := range names {
		f, ok := parseName(name)
		if !ok || f.ID != id {
			continue
		}
		switch f.State {
		case Condemned, Final:
			return s.pathOf(f), nil
		case Moved:
			moved = &f
		}
	}
	if moved == nil {
		return "", damage.New(pack.Name(id), err)
	}
	path := s.pathOf(*moved)
	info, err := s.files.FS.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist): // given back meanwhile
		return final, nil
	case err != nil:
		return "", fmt.Errorf("%s: %w", pack.Name(id), err)
	case info.Size == 0:
		return "", &MovedError{id, moved.To}
	default:
		return path, nil
	}
}

// follow is like find, but follows moves. actual is the ID of the pack at path.
func (s *Store) follow(id pack.ID) (actual pack.ID, path string, err error) {
	actual = id
	for range MaxMoves {
		path, err = s.find(actual)
		var moved *MovedError
		if !errors.As(err, &moved) {
			return actual, path, err
		}
		actual = moved.To
	}
	return id, "", damage.New(pack.Name(id), errors.New("its moves form a cycle"))
}

// Follow returns the pack that holds the needed objects of pack id. That is id itself, or
// the pack that it has moved to.
//
// On error: damage that wraps fs.ErrNotExist if there is no such pack.
func (s *Store) Follow(id pack.ID) (actual pack.ID, err error) {
	actual, _, err = s.follow(id)
	return actual, err
}

// renames limits how often at looks for a pack again because it was renamed between find
// and open. A sweep or compaction that gives a pack back renames it twice.
const renames = 8

// at calls open with the path of a finalised pack. If the pack was renamed meanwhile, it
// finds the new path and calls open again.
//
// On error: as for find, or an error of open.
func (s *Store) at(id pack.ID, open func(path string) error) error {
	var err error
	for range renames {
		path, ferr := s.find(id)
		if ferr != nil {
			return ferr
		}
		if err = open(path); path != s.path(id) { // SettleMove may have put an empty file in its place
			if _, ferr := s.find(id); ferr != nil {
				return ferr
			}
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return err
}

// Open opens a finalised pack for reading.
//
// On error: *MovedError, or damage that wraps fs.ErrNotExist if there is no such pack.
func (s *Store) Open(id pack.ID) (f vfs.File, err error) {
	err = s.at(id, func(path string) (err error) {
		if f, err = s.files.FS.Open(path); err != nil {
			return fmt.Errorf("%s: %w", pack.Name(id), err)
		}
		return nil
	})
	return closedAfter(f, err), err
}

// closedAfter returns f, or closes it and returns nil if there is an error.
func closedAfter(f vfs.File, err error) vfs.File {
	if err == nil || f == nil {
		return f
	}
	_ = f.Close() // opened for reading: nothing can be lost
	return nil
}

// trailer reads the trailer of a pack, or of the pack that it has moved to.
//
// On error: as for Follow, or damage.
func (s *Store) trailer(id pack.ID) (actual pack.ID, t *pack.Trailer, err error) {
	actual = id
	for range MaxMoves {
		err = s.at(actual, func(path string) (err error) {
			t, err = pack.ReadTrailer(s.files.FS, path, actual, s.files.Domain)
			return err
		})
		var moved *MovedError
		if !errors.As(err, &moved) {
			return actual, t, err
		}
		actual = moved.To
	}
	return id, nil, damage.New(pack.Name(id), errors.New("its moves form a cycle"))
}

// OpenWithTrailer opens a pack and reads its trailer.
//
// On error: as for Open, or damage.
func (s *Store) OpenWithTrailer(id pack.ID) (t *pack.Trailer, f vfs.File, err error) {
	err = s.at(id, func(path string) (err error) {
		if t, err = pack.ReadTrailer(s.files.FS, path, id, s.files.Domain); err == nil {
			f, err = s.files.FS.Open(path)
		}
		return err
	})
	return t, closedAfter(f, err), err
}

// CheckHeader checks that the header of a pack is equal to the copy in its trailer. Readers
// use only the trailer.
//
// On error: as for Open, or damage.
func (s *Store) CheckHeader(t *pack.Trailer) error {
	id := t.Header.ID
	return s.at(id, func(path string) error {
		h, err := pack.ReadHeader(s.files.FS, path, id)
		if err == nil && h != t.Header {
			err = damage.New(pack.Name(id), errors.New("header and trailer differ"))
		}
		return err
	})
}

// metadataReaders is the number of trailers that are read in parallel. It is large enough
// to hide the latency of a metadata server, and small enough not to overload the server
// when hundreds of nodes read.
const metadataReaders = 8

// Trailers reads the trailers of packs in parallel and passes them to each, from several
// goroutines and in no particular order. i is the index in ids. id is the pack ids[i], or
// the pack that it has moved to.
func (s *Store) Trailers(ctx context.Context, ids []pack.ID, each func(i int, id pack.ID, t *pack.Trailer, err error) error) error {
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(metadataReaders)
	for i, id := range ids {
		if gctx.Err() != nil {
			break
		}
		g.Go(func() error {
			if err := gctx.Err(); err != nil {
				return err
			}
			actual, t, err := s.trailer(id)
			return each(i, actual, t, err)
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// countFrom is the smallest number of packs for which AboutObjects makes an estimate.
const countFrom = 32

// AboutObjects estimates how many objects packs hold. It reads only the footers, and
// ignores packs that it cannot read. For fewer than countFrom packs an estimate is not
// worth the time, and it returns 0.
func (s *Store) AboutObjects(ctx context.Context, ids []pack.ID) (int, error) {
	if len(ids) < countFrom {
		return 0, nil
	}
	var objects atomic.Int64
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(metadataReaders)
	for _, id := range ids {
		if gctx.Err() != nil {
			break
		}
		g.Go(func() error {
			if _, path, err := s.follow(id); err == nil {
				if n, err := pack.AboutObjects(s.files.FS, path); err == nil {
					objects.Add(int64(n))
				}
			}
			return nil
		})
	}
	err := errors.Join(g.Wait(), ctx.Err())
	return int(objects.Load()), err
}
