package repository

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	"fermata/imageio/damage"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/tree"
)

// Ref names an image.
type Ref = object.Ref

// Reader reads images.
//
// Concurrency: all methods may be called from any goroutine.
type Reader struct{ objects *tree.Reader }

// NewReader returns a reader of the images in the given packs, which normally come from a
// manifest. It keeps no file open between calls. A damaged or missing pack is an error only
// for objects that no other pack has; CheckReadable finds those in advance.
//
// On error: ErrCorrupt if no pack can be read, ErrNewerFormat.
func (r *Repository) NewReader(ctx context.Context, packs []string) (*Reader, error) {
	objects, err := tree.Open(ctx, r.Packs, packs)
	if err != nil {
		return nil, err
	}
	return &Reader{objects}, nil
}

// CheckReadable checks that the trailers of all packs of a checkpoint can be read. If some
// cannot, it checks that the other packs hold every object. It reads no pages.
//
// On error: ErrCorrupt names the missing pack or object.
func (r *Repository) CheckReadable(ctx context.Context, m *manifest.Manifest) error {
	ids, err := packstore.ParseIDs(m.Packs)
	if err != nil {
		return err
	}
	objects, err := tree.Load(ctx, r.Packs, ids, func(pack.ID, *pack.Object) bool { return false }) // without an index
	if err != nil || objects.FirstFailed == nil {
		return err
	}
	if objects, err = tree.Open(ctx, r.Packs, m.Packs); err != nil {
		return err
	}
	return objects.Complete(ctx, m)
}

// Opened is an image that can be read at any offset.
type Opened = tree.Opened

// Open opens an image for reading parts of it. The Reader keeps the tree nodes and runs that its
// opened images have used last, about 20 MiB, so small reads that follow each other are cheap.
func (rd *Reader) Open(ctx context.Context, ref Ref) (*Opened, error) {
	return rd.objects.Open(ctx, ref)
}

// ReadOptions modify ReadImage.
type ReadOptions struct {
	// Progress is called with the number of bytes that are done, zeros included. Calls are
	// never concurrent, and doneBytes never decreases. The last call has the size.
	Progress func(doneBytes int64)
	// DataProgress is like Progress, but leaves out pages of zeros. Unless the image has a guide, ReadImage
	// first reads its tree to learn the total.
	DataProgress func(doneBytes, totalBytes int64)
	// Once says that nobody will read the image again soon. With Config.Direct, most of it is
	// then read around the page cache.
	Once bool
}

// ReadImage writes an image to dst, which must be all zeros, because pages of zeros are not
// written. It verifies every page before it writes it. Several goroutines write to dst, but
// never twice at the same place.
//
// On error: dst holds parts of the image. ErrCorrupt names the damaged pack or object.
func (rd *Reader) ReadImage(ctx context.Context, ref Ref, dst io.WriterAt, opt ReadOptions) error {
	p := progress{size: ref.Size, tell: opt.Progress}
	data := rd.dataProgress(ctx, ref, opt.DataProgress)
	fetch := rd.objects.Fetch
	if opt.Once {
		fetch = rd.objects.Stream
	}
	err := rd.objects.Pages(ctx, ref, func(wants []tree.Want, _, to int64) error {
		err := fetch(ctx, wants, func(run []byte, batch []tree.Want) error {
			data.add(int64(len(batch)) * object.PageBytes)
			return writePages(dst, ref.Size, run, batch, &p)
		})
		p.reach(to)
		return err
	})
	if err != nil {
		return fmt.Errorf("read image %s: %w", ref, err)
	}
	p.reach(ref.Size)
	data.reach(data.size)
	return nil
}

// dataProgress returns the progress for ReadOptions.DataProgress, which may be nil.
func (rd *Reader) dataProgress(ctx context.Context, ref Ref, tell func(done, total int64)) *progress {
	if tell == nil {
		return &progress{}
	}
	total, known := rd.DataBytes(ref)
	if !known {
		_ = rd.NonZero(ctx, ref, func(page extent.Extent) { total += page.Len }) // the reading meets the error again
	}
	return &progress{size: total, tell: func(done int64) { tell(min(done, total), total) }}
}

// writePages writes pages. Pages that are adjacent in both run and image go into one write.
func writePages(dst io.WriterAt, size int64, run []byte, batch []tree.Want, p *progress) error {
	for len(batch) > 0 {
		first, n := batch[0], 1
		if first.Loc.Length != object.PageBytes {
			return damage.New("page "+first.ID.String(), fmt.Errorf("%d bytes", first.Loc.Length))
		}
		for n < len(batch) && batch[n].Tag == first.Tag+int64(n) && batch[n].Loc.Offset == first.Loc.Offset+uint32(n)*object.PageBytes &&
			batch[n].Loc.Length == object.PageBytes {
			n++
		}
		off := first.Tag * object.PageBytes
		b := run[first.Loc.Offset:][:min(int64(n)*object.PageBytes, size-off)]
		if _, err := dst.WriteAt(b, off); err != nil {
			return fmt.Errorf("write at %d: %w", off, err)
		}
		p.add(int64(len(b)))
		batch = batch[n:]
	}
	return nil
}

// progress counts the bytes that are done and reports them to a caller.
type progress struct {
	size int64
	tell func(int64) // nil: do not report

	mu   sync.Mutex
	done int64 // guarded by mu
	told int64 // guarded by mu; the number reported last
}

// progressStep is the number of bytes between two reports.
const progressStep = 4 << 20

// add counts n more bytes as done. It reports them with the lock held, which keeps the calls
// in order.
func (p *progress) add(n int64) {
	if p.tell == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	if p.done-p.told >= progressStep {
		p.told = p.done
		p.tell(p.done)
	}
}

// reach counts everything before the offset to as done.
func (p *progress) reach(to int64) {
	if p.tell == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done = max(p.done, to)
	if p.done > p.told || p.size == 0 {
		p.told = p.done
		p.tell(p.done)
	}
}

// ReadBytes reads a small image into memory. It refuses an image of more than max bytes.
func (rd *Reader) ReadBytes(ctx context.Context, ref Ref, max int64) ([]byte, error) {
	if ref.Size < 0 || ref.Size > max {
		return nil, fmt.Errorf("read image %s: the limit is %d bytes", ref, max)
	}
	b := make(bytesAt, ref.Size)
	if err := rd.ReadImage(ctx, ref, b, ReadOptions{}); err != nil {
		return nil, err
	}
	return b, nil
}

// ReadHead returns the first n bytes of an image, or the whole image if it is shorter.
func (rd *Reader) ReadHead(ctx context.Context, ref Ref, n int64) ([]byte, error) {
	n = max(min(n, ref.Size), 0)
	b := make(bytesAt, n)
	err := rd.objects.Pages(ctx, ref, func(wants []tree.Want, _, _ int64) error {
		wants = slices.DeleteFunc(wants, func(w tree.Want) bool { return w.Tag*object.PageBytes >= n })
		return rd.objects.Fetch(ctx, wants, func(run []byte, batch []tree.Want) error {
			return writePages(b, n, run, batch, &progress{})
		})
	})
	if err != nil {
		return nil, fmt.Errorf("read image %s: %w", ref, err)
	}
	return b, nil
}

// bytesAt is a destination in memory.
type bytesAt []byte

func (b bytesAt) WriteAt(p []byte, off int64) (int, error) {
	if off < 0 || off > int64(len(b)) || len(p) > len(b[off:]) {
		return 0, io.ErrShortWrite
	}
	return copy(b[off:], p), nil
}

// NonZero calls visit for each page of an image that is not all zeros, in no particular order. It
// reads only tree nodes.
func (rd *Reader) NonZero(ctx context.Context, ref Ref, visit func(page extent.Extent)) error {
	err := rd.objects.Pages(ctx, ref, func(wants []tree.Want, _, _ int64) error {
		for i := range wants {
			off := wants[i].Tag * object.PageBytes
			visit(extent.Extent{Off: off, Len: min(object.PageBytes, ref.Size-off)})
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("find data of %s: %w", ref, err)
	}
	return nil
}

// UniquePages counts the distinct pages of all refs together, without pages of zeros. It reads
// only tree nodes, and needs eight bytes of memory per page.
func (rd *Reader) UniquePages(ctx context.Context, refs []Ref) (pages uint64, err error) {
	var places []uint64 // identify objects, because the index has one place for each
	distinct := 0       // number of distinct places when they were last sorted
	for _, ref := range refs {
		err := rd.objects.Pages(ctx, ref, func(wants []tree.Want, _, _ int64) error {
			for i := range wants {
				places = append(places, wants[i].Place())
			}
			if len(places) > 2*distinct { // doubling keeps the sorting cheap
				places = sortedDistinct(places)
				distinct = len(places)
			}
			return nil
		})
		if err != nil {
			return 0, fmt.Errorf("count pages of %s: %w", ref, err)
		}
	}
	return uint64(len(sortedDistinct(places))), nil
}

func sortedDistinct(s []uint64) []uint64 {
	slices.Sort(s)
	return slices.Compact(s)
}
