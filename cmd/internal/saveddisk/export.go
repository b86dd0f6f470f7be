package saveddisk

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
	"fermata/vmm/diskfile"
	"fermata/vmm/qcow2"
)

const (
	pieceBytes = 2 << 20 // read at a time; one leaf of an image's tree
	maxReaders = 16      // pieces in memory at a time
)

// Export is the plan of an image file with the content of a disk.
type Export struct {
	Format  diskfile.Format
	Backing string // absolute path of its backing file; empty: none

	disk  *Disk
	below Content    // content of Backing
	data  extent.Set // clusters of the disk that may hold bytes other than zeros
}

// Progress returns the function that receives the progress of a step. It is not called concurrently.
type Progress func(step string) func(done, total int64)

// Export plans an image without a backing file. If format is empty, the image has the disk's Form
// instead. backing, unless it is empty, then says where the backing file is now.
func (d *Disk) Export(ctx context.Context, format diskfile.Format, backing string) (e *Export, err error) {
	e = &Export{Format: format, disk: d}
	if format == "" {
		if e.Format = diskfile.Format(d.Form[0].Format); e.Format.Check() != nil {
			return nil, fault.WithHint(fault.New(fault.Invalid, "the disk had the format %q, which Fermata does not write", e.Format), "choose -f raw or -f qcow2")
		}
		if e.Format == diskfile.QCOW2 && len(d.Form) > 1 {
			if err := e.openBacking(backing); err != nil {
				return nil, fault.WithHint(fmt.Errorf("the disk had a backing file: %w", err), "say where it is with --base, or use -f qcow2 for an image that needs none")
			}
		}
	}
	e.data, err = d.clusters(ctx, d)
	return e, err
}

func (e *Export) openBacking(path string) (err error) {
	was := e.disk.Form[1]
	if path == "" {
		path = was.Path
	}
	if path == "" {
		return fault.New(fault.Invalid, "its path is not known")
	}
	if e.Backing, err = typed.Abs(path); err == nil {
		e.below, err = e.disk.openChain(e.Backing, diskfile.Format(was.Format))
	}
	return err
}

// clusters returns the clusters of the disk in which c may have data.
func (d *Disk) clusters(ctx context.Context, c Content) (extent.Set, error) {
	data, err := c.Data(ctx)
	return data.RoundOut(cluster).Within(extent.Extent{Len: d.Size()}), err
}

// ToFile writes the image to an empty file.
func (e *Export) ToFile(ctx context.Context, f *os.File, progress Progress) error {
	dst, parts, err := e.create(ctx, f, progress)
	if err != nil {
		return err
	}
	zeros := make([]byte, cluster)
	return e.each(ctx, parts, progress("export"), func(p []byte, off int64) (err error) {
		if !bytes.Equal(p, zeros[:len(p)]) {
			_, err = dst.WriteAt(p, off)
		}
		return err
	})
}

// create writes everything but the data, and returns where to write which parts of the disk.
func (e *Export) create(ctx context.Context, f *os.File, progress Progress) (dst io.WriterAt, parts extent.Set, err error) {
	size := e.disk.Size()
	if e.Format == diskfile.Raw || !e.disk.adopted {
		dst, err = diskfile.Create(f, e.Format, size, e.data)
		return dst, e.data, err
	}
	// The owner's command line for QEMU may put a backing file below an image that names none. So such
	// an image holds its zeros, too.
	overlay, held := qcow2.Overlay{Size: size}, extent.Of(extent.Extent{Len: size})
	if e.Backing != "" {
		overlay.Backing, overlay.BackingFormat = e.Backing, e.disk.Form[1].Format
		if held, err = e.differences(ctx, progress); err != nil {
			return nil, parts, err
		}
	}
	parts = held.Subtract(held.Subtract(e.data))
	overlay.Held, overlay.NonZero = qcow2.ClustersOf(held, size), qcow2.ClustersOf(parts, size)
	layout, err := overlay.Layout()
	if err != nil {
		return nil, parts, err
	}
	return layout.Disk(f), parts, layout.WriteTables(f)
}

// differences returns the clusters in which the disk differs from the backing file as it is now.
func (e *Export) differences(ctx context.Context, progress Progress) (differ extent.Set, err error) {
	below, err := e.disk.clusters(ctx, e.below)
	if err != nil {
		return differ, err
	}
	var mu sync.Mutex // guards differ
	err = e.each(ctx, e.data.Union(below), progress("compare with backing file"), func(p []byte, off int64) error {
		other := make([]byte, len(p))
		err := readPadded(ctx, e.below, other, off)
		if !bytes.Equal(p, other) {
			mu.Lock()
			defer mu.Unlock()
			differ.Add(extent.Extent{Off: off, Len: int64(len(p))})
		}
		return err
	})
	return differ, err
}

// ToDevice overwrites a block device with the disk. That cannot be undone, so it first checks that all
// data is readable.
func (e *Export) ToDevice(ctx context.Context, f *os.File, progress Progress) error {
	size, err := f.Seek(0, io.SeekEnd)
	switch {
	case err != nil:
		return err
	case e.Format != diskfile.Raw:
		return fault.WithHint(fault.New(fault.Invalid, "%s is a block device, to which Fermata writes only raw images", f.Name()), "use -f raw, or export to a file and copy that to the device")
	case size != e.disk.Size():
		return fault.WithHint(fault.New(fault.Mismatch, "%s has %d bytes, but the disk has %d", f.Name(), size, e.disk.Size()), "resize the device, or export to a file")
	}
	if err := e.each(ctx, e.data, progress("verify"), func([]byte, int64) error { return nil }); err != nil {
		return err
	}
	err = e.each(ctx, e.data, progress("export"), func(p []byte, off int64) error {
		_, err := f.WriteAt(p, off)
		return err
	})
	if err == nil {
		err = zeroOut(ctx, f, extent.Of(extent.Extent{Len: size}).Subtract(e.data), progress("clear"))
	}
	if err == nil {
		err = f.Sync()
	}
	return fault.WithHint(err, "the device is partly overwritten; export the disk again")
}

// zeroOut fills parts of a block device with zeros, if possible by freeing their space.
func zeroOut(ctx context.Context, f *os.File, parts extent.Set, progress func(done, total int64)) error {
	const most = 256 << 20 // bytes between two looks at ctx
	done, total := int64(0), parts.Bytes()
	for part := range parts.All() {
		for off := part.Off; off < part.End() && ctx.Err() == nil; off += most {
			n := min(most, part.End()-off)
			if unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n) != nil {
				if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_ZERO_RANGE, off, n); err != nil {
					return fmt.Errorf("clear %s: %w", f.Name(), err)
				}
			}
			done += n
			progress(done, total)
		}
	}
	return context.Cause(ctx)
}

// each reads whole clusters of the disk, and calls use for each of them, from several goroutines.
func (e *Export) each(ctx context.Context, parts extent.Set, progress func(done, total int64), use func(p []byte, off int64) error) error {
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(min(2*runtime.GOMAXPROCS(0), maxReaders))
	var mu sync.Mutex // guards done, and serialises progress
	done, total := int64(0), parts.Bytes()
	for part := range parts.All() {
		for off := part.Off; off < part.End() && gctx.Err() == nil; off += pieceBytes {
			g.Go(func() error {
				p := make([]byte, min(pieceBytes, part.End()-off))
				_, err := e.disk.ReadAt(gctx, p, off)
				for i := 0; i < len(p) && err == nil; i += cluster {
					err = use(p[i:min(i+cluster, len(p))], off+int64(i))
				}
				mu.Lock()
				defer mu.Unlock()
				done += int64(len(p))
				progress(done, total)
				return err
			})
		}
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return context.Cause(ctx)
}
