package tree

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"fermata/imageio/damage"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// Several packs hold the same object if two nodes stored it at the same time, or if it was
// stored again because a pack is damaged. The index knows one location of each object. The
// reader looks for the others only when it cannot read an object there.

// fetchSpare is like Fetch, for objects that cannot be read at their current location
// because of cause. It tries the next copy of each. If there is none, it reports the
// object to Lost, or returns cause.
func (rd *Reader) fetchSpare(ctx context.Context, batch []Want, cause error, deliver func(run []byte, batch []Want) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if rd.mayBeIntact(cause) {
		return cause
	}
	copies, err := rd.spares(ctx)
	if err != nil {
		return err
	}
	var again []Want
	for _, w := range batch {
		if places := copies[w.ID]; w.tried < len(places) {
			w.Loc = places[w.tried]
			w.tried++
			again = append(again, w)
			continue
		}
		if err := rd.lose(w, true, cause); err != nil {
			return milder(err, rd.unread)
		}
	}
	if err := rd.Fetch(ctx, again, deliver); err != nil {
		return milder(err, cause)
	}
	return nil
}

// milder chooses between the errors of two places that may hold an object. It returns a, unless that is nil, or is
// damage while b is another error: the object is not lost as long as one place may be intact.
func milder(a, b error) error {
	if a == nil || b != nil && errors.Is(a, damage.ErrCorrupt) && !errors.Is(b, damage.ErrCorrupt) {
		return b
	}
	return a
}

// mayBeIntact reports whether a copy that could not be read because of err keeps the Reader
// from calling Lost.
func (rd *Reader) mayBeIntact(err error) bool { return rd.Lost != nil && !damage.Shows(err) }

// lose reports a lost object to Lost. Without Lost, it returns cause. known reports
// whether w has a location.
func (rd *Reader) lose(w Want, known bool, cause error) error {
	if rd.Lost == nil {
		return cause
	}
	rd.Lost(w, known, cause)
	return nil
}

// spares returns the locations of objects besides the one in the index, in the order of
// their packs. The first call reads all trailers again.
func (rd *Reader) spares(ctx context.Context) (map[object.ID][]index.Location, error) {
	if err := rd.ReadTrailers(ctx); err != nil {
		return nil, err
	}
	if err := rd.loading.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer rd.loading.Release(1)
	if rd.copies != nil {
		return rd.copies, nil
	}
	copies, err := rd.findSpares(ctx)
	if err == nil {
		rd.copies = copies
	}
	return copies, err
}

func (rd *Reader) findSpares(ctx context.Context) (map[object.ID][]index.Location, error) {
	rd.unread = nil
	var mu sync.Mutex
	copies := map[object.ID][]index.Location{} // guarded by mu
	err := rd.store.Trailers(ctx, rd.searched(), func(_ int, id pack.ID, t *pack.Trailer, err error) error {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err == nil && t.Reference != nil && rd.Lost != nil:
			return nil // which objects are lost must not depend on the files of this machine
		case err == nil:
		case rd.mayBeIntact(err):
			return err
		default:
			rd.unread = milder(rd.unread, err)
			return nil // the copies in this pack are of no use
		}
		rd.eachPlace(id, t, func(o object.ID, here, first index.Location) {
			if here != first {
				copies[o] = append(copies[o], here)
			}
		})
		return nil
	})
	for o, places := range copies {
		if first, known := rd.Index.Lookup(o); known && rd.guided != nil { // another copy may have come first before
			places = append(places, first)
		}
		slices.SortFunc(places, func(a, b index.Location) int {
			x, y := rd.Index.PackID(a.Pack), rd.Index.PackID(b.Pack)
			return cmp.Or(bytes.Compare(x[:], y[:]), cmp.Compare(a.Run, b.Run), cmp.Compare(a.Offset, b.Offset))
		})
		copies[o] = slices.Compact(places) // two packs may have moved to the same one
	}
	return copies, err
}

// missing returns the error for an object that is in no pack of the reader.
func (rd *Reader) missing(id object.ID, kind object.Kind) error {
	name := kind.String() + " " + id.String()
	if rd.FirstFailed == nil {
		return damage.New(name, errNoPack)
	}
	return fmt.Errorf("%w; no other pack has %s", rd.FirstFailed, name)
}
