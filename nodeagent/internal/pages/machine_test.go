package pages

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/storage"
)

// The objects of the model's guest have a few leaves. Each begins with a number, and has zeros otherwise.
const (
	leaves = 3
	size   = leaves * object.LeafBytes
)

type content [leaves]uint64

// marks selects leaves.
type marks [leaves]bool

func (m marks) set() (s extent.Set) {
	for i, in := range m {
		if in {
			s.Add(extent.Extent{Off: int64(i) * object.LeafBytes, Len: object.PageBytes})
		}
	}
	return s
}

func marksOf(s extent.Set) (m marks) {
	for i := range m {
		m[i] = s.Overlaps(extent.Extent{Off: int64(i) * object.LeafBytes, Len: object.LeafBytes})
	}
	return m
}

// block is memory or a disk. It counts writes as capture.Tracker does, and never reports more than it must.
type block struct {
	Object
	content    content
	touched    [leaves]int // the first cut after the last write
	cuts, base int
	included   marks
	broken     bool // its cuts are not whole
}

func (b *block) write(leaf int, value uint64) { b.content[leaf], b.touched[leaf] = value, b.cuts+1 }

func (b *block) written() (m marks) {
	for i := range m {
		m[i] = b.touched[i] > b.base
	}
	return m
}

func (b *block) rebase() {
	b.cuts++
	b.base = b.cuts
}

// cut is the capture.Instant and the repository.Tracked source of a block.
type cut struct {
	capture.Nothing
	of             *block
	number         int
	content        content
	taken, changed marks
}

func (b *block) cut(full bool) *cut {
	b.cuts++
	c := &cut{of: b, number: b.cuts, content: b.content, changed: b.written()}
	for i := range c.taken {
		c.taken[i] = c.changed[i] || b.included[i] || (full || b.base == 0) && b.content[i] != 0
	}
	return c
}

func (c *cut) Keep() { c.of.base = c.number }

var errBroken = errors.New("the cut was abandoned")

func (c *cut) Whole(context.Context) error {
	if c.of.broken {
		return errBroken
	}
	return nil
}

type source struct{ *cut }

func (source) Size() int64           { return size }
func (s source) Data() extent.Set    { return s.taken.set() }
func (s source) Changed() extent.Set { return s.changed.set() }
func (source) Urgent() (int64, bool) { return 0, false }

func (s source) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	binary.LittleEndian.PutUint64(p, s.content[off/object.LeafBytes])
	return len(p), nil
}

// machine is the Tracker of a guest with two blocks of memory and a disk.
type machine struct {
	Tracker
	blocks       [3]block
	full         bool
	lost, closed bool
}

var errLost = errors.New("the watchdog has ended the tracking")

func newMachine() *machine {
	return &machine{blocks: [...]block{
		{Object: Object{storage.KindMemory, "0"}}, {Object: Object{storage.KindMemory, "1"}},
		{Object: Object{storage.KindDiskData, "2"}},
	}}
}

func (m *machine) block(name string) *block { return &m.blocks[name[0]-'0'] }

func (m *machine) contents() (all [3]content) {
	for i, b := range m.blocks {
		all[i] = b.content
	}
	return all
}

func (m *machine) check() error {
	if m.lost || m.closed {
		return errLost
	}
	return nil
}

// start begins to track anew.
func (m *machine) start(error) (Tracker, error) {
	for i, b := range m.blocks[:2] {
		m.blocks[i] = block{Object: b.Object, content: b.content}
	}
	m.lost, m.closed = false, false
	return m, nil
}

func (*machine) Blocks() []string                               { return []string{"0", "1"} }
func (*machine) SetFine(bool)                                   {}
func (*machine) SetFinal(bool)                                  {}
func (*machine) Settle(context.Context) error                   { return nil }
func (*machine) Lookout(func() capture.Hidden) *capture.Lookout { return nil }
func (m *machine) Renew(context.Context, time.Duration) error   { return m.check() }

func (m *machine) Written(name string) (extent.Set, error) {
	return m.block(name).written().set(), m.check()
}

func (m *machine) Arm(_ context.Context, full bool) error {
	m.full, m.blocks[0].included, m.blocks[1].included = full, marks{}, marks{}
	return m.check()
}

func (m *machine) Include(name string, parts extent.Set) error {
	m.block(name).included = marksOf(parts)
	return nil
}

func (m *machine) Rebase(context.Context) error {
	m.blocks[0].rebase()
	m.blocks[1].rebase()
	return m.check()
}

func (m *machine) Close() error {
	m.closed = true
	return nil
}
