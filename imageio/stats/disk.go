package stats

import (
	"context"
	"errors"
	"io"

	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/tree"
)

// clusterPages is the number of pages that one bit in the map of a disk stands for.
const clusterPages = 16

// disk is a writable disk in a checkpoint.
type disk struct {
	data, held *tree.Opened
	base       *tree.Opened // nil unless the repository holds the base image
	unknown    object.ID    // stands for each page of a base image outside the repository; else zero
}

// openDisk returns a guest's disk.
func openDisk(ctx context.Context, rd *tree.Reader, g *manifest.Guest, name string) (_ *disk, err error) {
	d := &disk{}
	for kind, to := range map[manifest.Kind]**tree.Opened{manifest.KindDiskData: &d.data, manifest.KindDiskMap: &d.held, manifest.KindDiskBase: &d.base} {
		if o, ok := g.Object(kind, name); ok {
			if *to, err = rd.Open(ctx, o.Ref()); err != nil {
				return nil, err
			}
		}
	}
	if d.data == nil || d.held == nil {
		return nil, damage.New("disk "+name, errors.New("its data or its map is missing"))
	}
	for _, f := range g.Files {
		if f.Disk == name {
			d.unknown = object.ID{1}
		}
	}
	return d, nil
}

// leafMap is the part of a disk's map that describes one leaf.
type leafMap [object.Fanout / clusterPages / 8]byte

func (m leafMap) holds(page int) bool { return m[page/clusterPages/8]>>(page/clusterPages%8)&1 != 0 }

// maps returns the maps of the leaves from first on, for one window.
func (d *disk) maps(ctx context.Context, first int) (maps [tree.WindowLeaves]leafMap, err error) {
	const each = len(leafMap{})
	b := make([]byte, len(maps)*each)
	if _, err := d.held.ReadAt(ctx, b, int64(first*each)); err != nil && !errors.Is(err, io.EOF) {
		return maps, err
	}
	for i := range maps {
		maps[i] = leafMap(b[i*each:])
	}
	return maps, nil
}

// pages returns the ids of the pages that the guest reads from a leaf.
func (d *disk) pages(ctx context.Context, leaf int, held leafMap) (ids [object.Fanout]object.ID, err error) {
	var base []object.ID
	data, err := d.data.Leaf(ctx, leaf)
	if err == nil && d.base != nil {
		base, err = d.base.Leaf(ctx, leaf)
	}
	copy(ids[:], data)
	for i := range ids {
		switch {
		case held.holds(i):
		case i < len(base):
			ids[i] = base[i]
		default:
			ids[i] = d.unknown
		}
	}
	return ids, err
}

// diffDisk counts the bytes that the guest has written in at least one of two checkpoints, and
// that differ between them. Comparing only their data would miss zeros that hide the base image, and
// would count the pages that QEMU has copied from it to fill a cluster.
func diffDisk(ctx context.Context, rdA, rdB *tree.Reader, guestA, guestB *manifest.Guest, name string) (int64, error) {
	a, errA := openDisk(ctx, rdA, guestA, name)
	b, errB := openDisk(ctx, rdB, guestB, name)
	if err := errors.Join(errA, errB); err != nil {
		return 0, err
	}
	common := min(a.data.Size(), b.data.Size())
	n := max(a.data.Size(), b.data.Size()) - common
	for first := 0; first < object.LeafCount(common); first += tree.WindowLeaves {
		heldA, errA := a.maps(ctx, first)
		heldB, errB := b.maps(ctx, first)
		if err := errors.Join(errA, errB); err != nil {
			return 0, err
		}
		for i := range heldA {
			if heldA[i] == (leafMap{}) && heldB[i] == (leafMap{}) {
				continue
			}
			pagesA, errA := a.pages(ctx, first+i, heldA[i])
			pagesB, errB := b.pages(ctx, first+i, heldB[i])
			if err := errors.Join(errA, errB); err != nil {
				return 0, err
			}
			for p := range pagesA {
				off := int64(first+i)*object.LeafBytes + int64(p)*object.PageBytes
				if off < common && pagesA[p] != pagesB[p] && (heldA[i].holds(p) || heldB[i].holds(p)) {
					n += min(object.PageBytes, common-off)
				}
			}
		}
	}
	return n, nil
}
