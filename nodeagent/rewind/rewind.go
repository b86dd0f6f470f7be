// Package rewind takes a guest back to a checkpoint without ending its QEMU. It puts back only what differs: the parts
// that the guest has written since an image that is known, and the parts in which that image differs from the
// checkpoint.
//
//	Survey ── Verify                 while the guest runs
//	Survey ── (pause) ── Apply
package rewind

import (
	"context"
	"fmt"
	"sync/atomic"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/member"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Known is what a node knows about a guest's memory and disks.
type Known struct{ pages pages.Known }

// Know is Learn for a guest that member.Node has lent.
func Know(g *guest.Guest, tracked *member.Restored) (Known, error) {
	k, err := tracked.Know(writable(g))
	return Known{k}, err
}

// Learn returns what is known about a guest, or why it cannot be put back in place.
func Learn(ctx context.Context, g *guest.Guest) (Known, error) {
	k, err := g.Pages().Know(ctx, writable(g))
	return Known{k}, err
}

func writable(g *guest.Guest) (disks []string) {
	for _, d := range g.Spec.Disks {
		if !d.ReadOnly {
			disks = append(disks, d.Name)
		}
	}
	return disks
}

// Source is the checkpoint to which a guest returns.
type Source struct {
	Repository *repository.Repository
	Reader     *repository.Reader // of Packs
	Packs      []string
	Image      *api.GuestImage
	Cache      *Cache
	Guests     int // how many return to the checkpoint on this node
}

// Plan is the way of one guest back to a checkpoint.
type Plan struct {
	source  Source
	guest   *guest.Guest
	known   pages.Known
	targets map[pages.Object]pages.Origin
	memory  []*target
	disks   []*diskTarget
}

// target is an object of the checkpoint.
type target struct {
	name    string
	origin  pages.Origin // describes it for the next Plan
	differs extent.Set   // from the object's present origin

	image atomic.Pointer[repository.Opened] // see open
}

// open returns the content. Opening reads trailers, which a rollback that finds all in the Cache does without.
func (t *target) open(ctx context.Context, reader *repository.Reader) (image *repository.Opened, err error) {
	if image = t.image.Load(); image == nil {
		image, err = reader.Open(ctx, t.origin.Ref)
		t.image.Store(image)
	}
	return image, err
}

// Survey compares what is known about a guest with a checkpoint. It changes nothing.
func Survey(ctx context.Context, g *guest.Guest, known Known, source Source) (*Plan, error) {
	p := &Plan{source: source, guest: g, known: known.pages, targets: map[pages.Object]pages.Origin{}}
	for at, origin := range p.known.Origins {
		t, err := p.targetOf(ctx, at, origin)
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", at.Kind, at.Name, err)
		}
		p.targets[at] = t.origin
		if at.Kind == storage.KindMemory {
			p.memory = append(p.memory, t)
			continue
		}
		own, err := storage.DiskOwn(ctx, source, source.Image, at.Name)
		if err != nil {
			return nil, fmt.Errorf("disk %s: %w", at.Name, err)
		}
		p.disks = append(p.disks, &diskTarget{t, own})
	}
	return p, nil
}

func (p *Plan) targetOf(ctx context.Context, at pages.Object, from pages.Origin) (*target, error) {
	obj := storage.Find(p.source.Image, at.Kind, at.Name)
	if obj == nil || int64(obj.SizeBytes) != from.Ref.Size {
		return nil, fault.New(fault.Mismatch, "the checkpoint has it in another size or form")
	}
	ref, err := storage.RefOf(obj)
	if err != nil {
		return nil, err
	}
	t := &target{name: at.Name, origin: pages.Origin{Ref: ref, Guide: obj.Guide, Packs: p.source.Packs}}
	if ref == from.Ref && from.Leaves != nil {
		t.origin.Leaves = from.Leaves
	} else if t.origin.Leaves, err = p.source.Reader.Leaves(ctx, ref); err != nil {
		return nil, err
	}
	if err := repository.CheckLeaves(ref, t.origin.Leaves); err != nil || ref == from.Ref {
		return t, err
	}
	if from.Leaves == nil {
		if from.Leaves, err = p.leavesOf(ctx, from); err != nil { // this says nothing about the checkpoint
			return nil, fault.New(fault.Unavailable, "the image from which it was restored cannot be read: %v", err)
		}
	}
	if err := repository.CheckLeaves(from.Ref, from.Leaves); err != nil {
		return nil, err
	}
	for i, id := range t.origin.Leaves {
		if id != from.Leaves[i] {
			t.differs.Add(leafOf(i, ref.Size))
		}
	}
	return t, nil
}

func (p *Plan) leavesOf(ctx context.Context, o pages.Origin) ([]object.ID, error) {
	reader, err := p.source.Repository.NewGuidedReader(o.Packs)
	if err != nil {
		return nil, err
	}
	reader.Follow(o.Ref, o.Guide)
	return reader.Leaves(ctx, o.Ref)
}

// leafOf returns the extent of leaf i in an object of size bytes.
func leafOf(i int, size int64) extent.Extent {
	off := int64(i) * object.LeafBytes
	return extent.Extent{Off: off, Len: min(object.LeafBytes, size-off)}
}

// leavesIn returns the numbers of the leaves that overlap parts.
func leavesIn(parts extent.Set) (leaves []int) {
	for e := range parts.RoundOut(object.LeafBytes).All() {
		for off := e.Off; off < e.End(); off += object.LeafBytes {
			leaves = append(leaves, int(off/object.LeafBytes))
		}
	}
	return leaves
}

// Verify reads and verifies what Apply would put back now. It keeps as much of that as the Cache takes.
func (p *Plan) Verify(ctx context.Context) error {
	for _, t := range p.memory {
		if err := p.eachLeaf(ctx, t, p.known.Written[t.name].Union(t.differs), nil); err != nil {
			return fmt.Errorf("memory %s: %w", t.name, err)
		}
	}
	for _, t := range p.disks {
		if err := p.verifyDisk(ctx, t); err != nil {
			return fmt.Errorf("disk %s: %w", t.name, err)
		}
	}
	return nil
}

// Apply gives the guest's memory and disks the content of the checkpoint, and returns how many bytes had differed. The
// checkpoint is the guest's origin from then on. The tracking is the guest's own, so the caller may pass nil.
//
// Preconditions: the guest is paused.
// On error: the guest must never run again.
func (p *Plan) Apply(ctx context.Context, _ *member.Restored) (put int64, err error) {
	err = p.known.PutBack(ctx, p.targets, func(tracker pages.Tracker) error {
		for _, t := range p.memory {
			n, err := p.applyMemory(ctx, t, tracker)
			if err != nil {
				return fmt.Errorf("memory %s: %w", t.name, err)
			}
			put += n
		}
		for _, t := range p.disks {
			n, err := p.applyDisk(ctx, t)
			if err != nil {
				return fmt.Errorf("disk %s: %w", t.name, err)
			}
			put += n
		}
		return nil
	})
	return put, err
}
