// Package diskfile reads and writes disk images without QEMU: raw files, block devices, and qcow2
// files with their backing files. Offsets are those of the disk that a guest sees.
//
// Unlike qemu-nbd, it works on machines without QEMU, and it notices a truncated file, for which QEMU
// returns zeros.
package diskfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
	"fermata/vmm/qcow2"
)

// Format is the format of an image file.
type Format string

const (
	Raw   Format = "raw"
	QCOW2 Format = "qcow2"
)

// Check returns an error unless f is a known format.
func (f Format) Check() error {
	if f != Raw && f != QCOW2 {
		return fmt.Errorf("format %.20q: want raw or qcow2", f)
	}
	return nil
}

// Layer is one open file of a chain of images.
type Layer struct {
	File   *os.File
	Format Format
}

// Disk is the disk that a chain of images contains.
//
// Concurrency: safe for use by several goroutines.
type Disk struct {
	file  *os.File
	size  int64
	image *qcow2.Reader // nil for a raw file
	below *Disk         // nil: none
}

// Of returns the disk in a chain of one or more images, the topmost first. It reads only their
// headers, and opens no file. The caller keeps the files open while it uses the disk.
func Of(chain []Layer) (d *Disk, err error) {
	d = &Disk{file: chain[0].File}
	var backing io.ReaderAt
	if len(chain) > 1 {
		if d.below, err = Of(chain[1:]); err != nil {
			return nil, err
		}
		backing = d.below
	}
	switch format := chain[0].Format; format {
	case Raw:
		d.size, err = d.file.Seek(0, io.SeekEnd) // stat(2) does not know the size of a block device
	case QCOW2:
		if d.image, err = qcow2.NewReader(d.file, backing); err == nil {
			d.size = d.image.Size()
		}
	default:
		err = format.Check()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.file.Name(), err)
	}
	return d, nil
}

// Size returns the size of the disk in bytes. QEMU pads a raw file to whole sectors, and so do we.
func (d *Disk) Size() int64 { return (d.size + 511) &^ 511 }

// ReadAt implements io.ReaderAt.
func (d *Disk) ReadAt(p []byte, off int64) (int, error) {
	if d.image != nil {
		n, err := d.image.ReadAt(p, off)
		if err != nil && !errors.Is(err, io.EOF) {
			err = fmt.Errorf("%s: %w", d.file.Name(), err)
		}
		return n, err
	}
	upTo := func(end int64) int { return int(min(int64(len(p)), max(end-off, 0))) }
	n, err := d.file.ReadAt(p[:upTo(d.size)], off)
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%s has become shorter: %w", d.file.Name(), io.ErrUnexpectedEOF)
	}
	if err != nil {
		return n, err
	}
	clear(p[n:])
	if n = upTo(d.Size()); n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Data returns the parts of the disk that may hold bytes other than zeros.
func (d *Disk) Data(ctx context.Context) (extent.Set, error) {
	whole := extent.Extent{Len: d.Size()}
	if d.image == nil {
		data, err := descriptor.Data(d.file, 0, d.size)
		return data.Within(whole), err
	}
	data, zeros, err := d.image.Map(ctx)
	if err != nil {
		return extent.Set{}, fmt.Errorf("%s: %w", d.file.Name(), err)
	}
	if d.below == nil {
		return data, nil
	}
	below, err := d.below.Data(ctx)
	return below.Within(whole).Subtract(zeros).Union(data), err
}

// Create prepares an empty file for a disk of size bytes, and returns the destination for the
// disk's content. The caller writes only the parts in data, from any number of goroutines. The rest
// reads as zeros and takes no space. The image has no backing file.
func Create(f *os.File, format Format, size int64, data extent.Set) (io.WriterAt, error) {
	if err := format.Check(); err != nil {
		return nil, err
	}
	if format == Raw {
		return f, f.Truncate(size)
	}
	held := qcow2.ClustersOf(data, size)
	layout, err := qcow2.Overlay{Size: size, Held: held, NonZero: held}.Layout()
	if err != nil {
		return nil, err
	}
	return layout.Disk(f), layout.WriteTables(f)
}
