package saveddisk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/stats"
)

// Diff is stats.Diff, but also compares a disk that one checkpoint holds as a qcow2 file and the other by
// the offsets of the guest. It reads what the guest has written to such a disk.
func Diff(ctx context.Context, r *repository.Repository, a, b *manifest.Manifest) ([]stats.GuestDiff, error) {
	guests, err := stats.Diff(ctx, r, a, b)
	if err != nil {
		return nil, err
	}
	for i := range guests {
		g := &guests[i]
		for _, file := range slices.Clone(g.Images) {
			data := slices.IndexFunc(g.Images, func(d stats.ImageDiff) bool {
				return file.Kind == manifest.KindDisk && d.Kind == manifest.KindDiskData && d.Name == file.Name
			})
			if data < 0 {
				continue
			}
			if err := compare(ctx, r, a, b, g.Guest, &g.Images[data]); err != nil {
				return nil, fmt.Errorf("compare disk %s of guest %s: %w", file.Name, g.Guest, err)
			}
			same := g.Images[data].ChangedBytes == 0
			g.Images = slices.DeleteFunc(g.Images, func(d stats.ImageDiff) bool {
				return d == file || same && d.Kind == manifest.KindDiskData && d.Name == file.Name
			})
		}
	}
	return slices.DeleteFunc(guests, func(g stats.GuestDiff) bool {
		return len(g.Images) == 0 && !g.Added && !g.Removed
	}), nil
}

// compare fills in the sizes of a disk, and the bytes in its pages that differ.
func compare(ctx context.Context, r *repository.Repository, ma, mb *manifest.Manifest, guest string,
	d *stats.ImageDiff) error {
	a, writtenA, errA := written(ctx, r, ma, Options{Guest: guest, Disk: d.Name})
	b, writtenB, errB := written(ctx, r, mb, Options{Guest: guest, Disk: d.Name})
	if err := errors.Join(errA, errB); err != nil {
		return err
	}
	common := extent.Extent{Len: min(a.Size(), b.Size())}
	d.SizeA, d.SizeB, d.ChangedBytes = a.Size(), b.Size(), max(a.Size(), b.Size())-common.Len
	bufA, bufB := make([]byte, pieceBytes), make([]byte, pieceBytes)
	for e := range writtenA.Union(writtenB).RoundOut(object.PageBytes).Within(common).All() {
		for off := e.Off; off < e.End(); off += pieceBytes {
			n := min(pieceBytes, e.End()-off)
			if err := errors.Join(readPadded(ctx, a, bufA[:n], off), readPadded(ctx, b, bufB[:n], off)); err != nil {
				return err
			}
			for at := int64(0); at < n; at += object.PageBytes {
				if end := min(at+object.PageBytes, n); !bytes.Equal(bufA[at:end], bufB[at:end]) {
					d.ChangedBytes += end - at
				}
			}
		}
	}
	return nil
}

// written returns a disk above an unknown base image, and the parts that its guest has written.
func written(ctx context.Context, r *repository.Repository, m *manifest.Manifest,
	opt Options) (disk Content, parts extent.Set, err error) {
	o := &opener{Options: opt, disk: &Disk{}}
	if err := o.find(m); err != nil {
		return nil, parts, err
	}
	if o.reader, err = r.NewReader(ctx, m.Packs); err != nil {
		return nil, parts, err
	}
	alone, errAlone := o.above(ctx, nothing{})
	disk, err = o.above(ctx, unknown{})
	if err := errors.Join(errAlone, err); err != nil {
		return nil, parts, err
	}
	data, errData := alone.Data(ctx)
	notZeros, err := disk.Data(ctx)
	return disk, extent.Of(extent.Extent{Len: disk.Size()}).Subtract(notZeros).Union(data), errors.Join(errData, err)
}

// unknown stands for a base image that is not at hand. It differs from anything that a guest writes.
type unknown struct{}

// Size implements Content.
func (unknown) Size() int64 { return object.MaxImageBytes }

// ReadAt implements Content.
func (unknown) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	const pattern = "unknown base image\x00\xa5"
	for i := range p {
		p[i] = pattern[(off+int64(i))%int64(len(pattern))]
	}
	return len(p), nil
}

// Data implements Content.
func (u unknown) Data(context.Context) (extent.Set, error) {
	return extent.Of(extent.Extent{Len: u.Size()}), nil
}
