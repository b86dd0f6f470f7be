package tree

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"fermata/imageio/damage"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/sentinel"
)

// ErrWrongHash means that the contents of an object do not match its ID.
var ErrWrongHash = sentinel.New("corrupt", "wrong hash")

var errNoPack = errors.New("in none of the packs")

// NameRun adds the name of a run to an error. Damage remains damage.
func NameRun(id pack.ID, run uint32, err error) error {
	name := fmt.Sprintf("%s, run %d", pack.Name(id), run)
	if errors.Is(err, damage.ErrCorrupt) {
		return damage.New(name, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}

// missingError means that an object was not found. It distinguishes that from damage of
// the node that refers to the object.
type missingError struct{ error }

func (e *missingError) Unwrap() error { return e.error }

// fetchNodes reads leaves or branches and calls deliver with the index in ids and the
// encoding of each. It skips zero ids.
func (rd *Reader) fetchNodes(ctx context.Context, ids []object.ID, kind object.Kind, deliver func(i int, data []byte) error) error {
	var wants []Want
	for i, id := range ids {
		if id.IsZero() {
			continue
		}
		w, ok, err := rd.find(ctx, id, kind, int64(i))
		if err != nil {
			return err
		}
		if ok {
			wants = append(wants, w)
		}
	}
	return rd.Fetch(ctx, wants, func(run []byte, batch []Want) error {
		for _, w := range batch {
			if err := deliver(int(w.Tag), run[w.Loc.Offset:][:w.Loc.Length]); err != nil {
				var missing *missingError
				if errors.As(err, &missing) { // the node itself is intact
					return missing.error
				}
				if errors.Is(err, damage.ErrCorrupt) {
					return damage.New(kind.String()+" "+w.ID.String(), err)
				}
				return err
			}
		}
		return nil
	})
}

// branches reads the root of an image and returns the ids of its branches, zero for
// branches of zeros. Unless each is nil, branches calls it with the encoding of the
// root.
func (rd *Reader) branches(ctx context.Context, ref object.Ref, each func(i int, data []byte) error) ([]object.ID, error) {
	if ref.ID.IsZero() {
		return nil, errors.New("the reference names no image")
	}
	if err := rd.learn(ctx, ref, topPacks); err != nil {
		return nil, err
	}
	var root object.Root
	read := false
	err := rd.fetchNodes(ctx, []object.ID{ref.ID}, object.KindRoot, func(i int, data []byte) (err error) {
		read = true
		if root, err = object.DecodeRoot(data); err != nil || each == nil {
			return err
		}
		return each(i, data)
	})
	if err != nil {
		return nil, err
	}
	if !read { // lost
		return nil, nil
	}
	if root.Size != ref.Size {
		return nil, damage.New("root "+ref.ID.String(), fmt.Errorf("the image has %d bytes, want %d", root.Size, ref.Size))
	}
	return root.Branches, nil
}

// Below reads the branches or leaves ids and returns the ids of their children, total
// in all. The id is zero for children of zeros, and for children of nodes whose own id
// is zero. Every node except the last of the image has Fanout children. Unless each is
// nil, Below calls it with the index in ids and the encoding of each node, from several
// goroutines.
func (rd *Reader) Below(ctx context.Context, ids []object.ID, kind object.Kind, total int, each func(i int, data []byte) error) ([]object.ID, error) {
	children := make([]object.ID, total)
	err := rd.fetchNodes(ctx, ids, kind, func(i int, data []byte) error {
		part := children[i*object.Fanout : min((i+1)*object.Fanout, total)]
		if _, err := object.DecodeNode(part[:0], data, kind, len(part)); err != nil || each == nil {
			return err
		}
		return each(i, data)
	})
	if err != nil {
		return nil, err
	}
	return children, nil
}

// Leaves returns the ids of all leaves of an image, zero for leaves of zeros.
func (rd *Reader) Leaves(ctx context.Context, ref object.Ref) ([]object.ID, error) {
	branches, err := rd.branches(ctx, ref, nil)
	if err != nil {
		return nil, err
	}
	return rd.Below(ctx, branches, object.KindBranch, object.LeafCount(ref.Size), nil)
}

// WindowLeaves is the number of leaves that are processed at a time: 2 GiB of the
// image. The wants for their pages take at most 28 MiB. Within such a window, each run
// is read once.
const WindowLeaves = 1024

// Pages calls visit for each window of an image, with wants for its pages that are not
// all zeros. The tag of a want is the page number. from and to are the offsets of the
// window in the image.
func (rd *Reader) Pages(ctx context.Context, ref object.Ref, visit func(wants []Want, from, to int64) error) error {
	if err := rd.learn(ctx, ref, allPacks); err != nil {
		return err
	}
	leaves, err := rd.Leaves(ctx, ref)
	if err != nil {
		return err
	}
	for first := 0; first < len(leaves); first += WindowLeaves {
		end := min(first+WindowLeaves, len(leaves))
		wants, err := rd.pagesOf(ctx, ref, leaves[first:end], first)
		if err != nil {
			return err
		}
		from := int64(first) * object.LeafBytes
		if err := visit(wants, from, min(int64(end)*object.LeafBytes, ref.Size)); err != nil {
			return err
		}
	}
	return nil
}

// pagesOf returns wants for the pages of leaves. first is the index of leaves[0] in the
// image.
func (rd *Reader) pagesOf(ctx context.Context, ref object.Ref, leaves []object.ID, first int) ([]Want, error) {
	var mu sync.Mutex
	filled := 0
	for _, id := range leaves {
		if !id.IsZero() {
			filled++
		}
	}
	wants := make([]Want, 0, min(int64(filled)*object.Fanout, object.PageCount(ref.Size))) // guarded by mu
	err := rd.fetchNodes(ctx, leaves, object.KindLeaf, func(i int, data []byte) error {
		firstPage := int64(first+i) * object.Fanout
		count := min(object.Fanout, object.PageCount(ref.Size)-firstPage)
		ids, err := object.DecodeNode(make([]object.ID, 0, object.Fanout), data, object.KindLeaf, int(count))
		if err != nil {
			return err
		}
		part := make([]Want, 0, object.Fanout) // a constant size keeps both on the stack
		cursor := index.Cursor{Index: rd.Index}
		for n, id := range ids {
			if id.IsZero() {
				continue
			}
			if loc, ok := cursor.Lookup(id); ok {
				part = append(part, Want{ID: id, Kind: object.KindPage, Tag: firstPage + int64(n), Loc: loc})
				continue
			}
			w, ok, err := rd.find(ctx, id, object.KindPage, firstPage+int64(n))
			if err != nil {
				return &missingError{err}
			}
			if ok {
				part = append(part, w)
			}
		}
		mu.Lock()
		defer mu.Unlock()
		wants = append(wants, part...)
		return nil
	})
	return wants, err
}
