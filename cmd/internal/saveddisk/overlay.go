package saveddisk

import (
	"context"
	"io"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
)

const cluster = qcow2.ClusterBytes

// above returns the disk: what the guest has written, above its base image.
func (o *opener) above(ctx context.Context, base Content) (Content, error) {
	if o.spec.ReadOnly {
		return base, nil
	}
	if ref, found := o.object(manifest.KindDisk); found {
		file, err := o.reader.Open(ctx, ref)
		if err != nil {
			return nil, err
		}
		c := copied{file: file, base: base}
		image, err := c.open(ctx)
		if err != nil {
			return nil, err
		}
		c.size = image.Size()
		return c, nil
	}
	dataRef, hasData := o.object(manifest.KindDiskData)
	mapRef, hasMap := o.object(manifest.KindDiskMap)
	if !hasData || !hasMap || mapRef.Size != qcow2.ClustersLen(dataRef.Size) {
		return nil, fault.New(fault.Corrupt, "the checkpoint lacks the data of the disk, or a map that fits it")
	}
	held, err := o.reader.ReadBytes(ctx, mapRef, mapRef.Size)
	if err != nil {
		return nil, err
	}
	data, err := o.reader.Open(ctx, dataRef)
	return mapped{data, held, base}, err
}

// readPadded fills p from c, and with zeros beyond the end of c.
func readPadded(ctx context.Context, c Content, p []byte, off int64) error {
	n := min(int64(len(p)), max(c.Size()-off, 0))
	clear(p[n:])
	if n == 0 {
		return nil
	}
	_, err := c.ReadAt(ctx, p[:n], off)
	return err
}

// mapped is a disk whose overlay is stored as disk-data and disk-map.
type mapped struct {
	own  Content
	held qcow2.Clusters
	base Content
}

func (m mapped) Size() int64 { return m.own.Size() }

// run returns the longest beginning of e that one layer holds, and whether that is the overlay.
func (m mapped) run(e extent.Extent) (_ extent.Extent, own bool) {
	i := e.Off / cluster
	for own = m.held.Has(i); i*cluster < e.End() && m.held.Has(i) == own; {
		i++
	}
	return e.Intersect(extent.Extent{Len: i * cluster}), own
}

func (m mapped) ReadAt(ctx context.Context, p []byte, off int64) (n int, err error) {
	for n < len(p) {
		part, own := m.run(extent.Extent{Off: off + int64(n), Len: int64(len(p) - n)})
		from := m.base
		if own {
			from = m.own
		}
		if err := readPadded(ctx, from, p[n:][:part.Len], part.Off); err != nil {
			return n, err
		}
		n += int(part.Len)
	}
	return n, nil
}

func (m mapped) Data(ctx context.Context) (visible extent.Set, err error) {
	below, err := m.base.Data(ctx)
	if err != nil {
		return visible, err
	}
	for e := range below.Within(extent.Extent{Len: m.Size()}).All() {
		for !e.Empty() {
			part, own := m.run(e)
			if !own {
				visible.Add(part)
			}
			e = extent.Extent{Off: part.End(), Len: e.Len - part.Len}
		}
	}
	own, err := m.own.Data(ctx)
	return visible.Union(own), err
}

// copied is a disk whose overlay is stored as a qcow2 file. The backing file in its header is ignored.
type copied struct {
	file, base Content
	size       int64
}

func (c copied) Size() int64 { return c.size }

// open returns a reader that works until ctx ends. It reads only the header.
func (c copied) open(ctx context.Context) (*qcow2.Reader, error) {
	return qcow2.NewReader(readerOf(ctx, c.file), readerOf(ctx, c.base))
}

func (c copied) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	image, err := c.open(ctx)
	if err != nil {
		return 0, err
	}
	return image.ReadAt(p, off)
}

func (c copied) Data(ctx context.Context) (extent.Set, error) {
	image, err := c.open(ctx)
	if err != nil {
		return extent.Set{}, err
	}
	own, zeros, err := image.Map(ctx)
	if err != nil {
		return extent.Set{}, err
	}
	below, err := c.base.Data(ctx)
	return below.Within(extent.Extent{Len: c.size}).Subtract(zeros).Union(own), err
}

// readerOf returns c followed by zeros. An overlay with a quota was stored without its last zeros.
func readerOf(ctx context.Context, c Content) io.ReaderAt {
	return readFunc(func(p []byte, off int64) error { return readPadded(ctx, c, p, off) })
}

type readFunc func(p []byte, off int64) error

func (f readFunc) ReadAt(p []byte, off int64) (int, error) {
	if err := f(p, off); err != nil {
		return 0, err
	}
	return len(p), nil
}
