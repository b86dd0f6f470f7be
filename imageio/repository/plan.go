package repository

import (
	"fmt"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// plan finishes the leaves that need not be read, and returns a queue of the others.
//
// On error: ErrBaseGone, or an error of the source.
func (p *put) plan() (*leafQueue, error) {
	if p.opt.Partial != nil {
		if err := p.buildOn(p.opt.Partial); err != nil {
			return nil, err
		}
	}
	if p.opt.Base != nil {
		if err := p.opt.Base.checkBase(p.w.r, p.size); err != nil {
			return nil, err
		}
	}
	leaves := object.LeafCount(p.size)
	todo := &leafQueue{waiting: make([]bool, leaves)}
	var done int64
	var stats ImageStats
	var unread extent.Set
	for i := range leaves {
		part := p.part(i)
		read := false
		if p.kept(part) {
			if err := p.inherit(i); err != nil {
				return nil, err
			}
			stats.NonZeroBytes += int64(p.image.leaf(i).nonZero)
			read = p.opt.Audit && (p.data.Overlaps(part) || !p.image.leaf(i).id.IsZero())
		} else if p.data.Overlaps(part) {
			p.image.reserve(i, p.size)
			p.planPatch(i)
			read = true
		}
		if read {
			todo.add(i)
			continue
		}
		done += part.Len
		if p.data.Overlaps(part) {
			unread.Add(part)
		}
	}
	p.account(done, stats, openLeaf{})
	return todo, p.release(unread)
}

// release tells the source that parts are no longer needed.
func (p *put) release(parts extent.Set) error {
	if r, ok := p.src.(Releaser); ok && !parts.Empty() {
		return r.Release(parts)
	}
	return nil
}

// kept reports whether a leaf is taken from Base.
func (p *put) kept(part extent.Extent) bool {
	return p.opt.Base != nil && p.tracked != nil && !p.changed.Overlaps(part)
}

// inherit takes leaf i from Base. It fails if the index has forgotten one of the leaf's packs
// because that was swept or is damaged.
func (p *put) inherit(i int) error {
	l := p.opt.Base.leaf(i)
	if l.id.IsZero() {
		return nil
	}
	for _, ordinal := range l.packs {
		if _, known := p.inherited[ordinal]; known {
			continue
		}
		if id := p.w.r.index.PackID(ordinal); !p.w.r.index.Has(id) {
			return fmt.Errorf("base needs %s, which was swept or is damaged: %w", pack.Name(id), ErrBaseGone)
		}
		if p.inherited == nil {
			p.inherited = map[uint32]struct{}{}
		}
		p.inherited[ordinal] = struct{}{}
	}
	p.image.reserve(i, p.size)
	p.image.set(i, l)
	return nil
}

// urgentLeaf returns the leaf that somebody is waiting for, or -1.
func (p *put) urgentLeaf() int {
	if p.tracked == nil {
		return -1
	}
	off, ok := p.tracked.Urgent()
	if !ok || off < 0 || off >= p.size {
		return -1
	}
	return int(off / object.LeafBytes)
}

// leafQueue hands out the leaves to read in ascending order, but urgent ones first. Not safe
// for concurrent use.
type leafQueue struct {
	waiting []bool // by leaf
	left    int    // number of waiting leaves
	next    int    // no leaf before this one is waiting
}

// add puts a leaf into the queue. All leaves must be added before the first take.
func (q *leafQueue) add(leaf int) {
	q.waiting[leaf] = true
	q.left++
}

// take removes a leaf from the queue and returns it: urgent if that is waiting, otherwise the
// first one. urgent may be any number, such as -1.
//
// Preconditions: left > 0.
func (q *leafQueue) take(urgent int) int {
	leaf := urgent
	if leaf < 0 || leaf >= len(q.waiting) || !q.waiting[leaf] {
		for !q.waiting[q.next] {
			q.next++
		}
		leaf = q.next
	}
	q.waiting[leaf] = false
	q.left--
	return leaf
}
