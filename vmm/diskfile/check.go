package diskfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"fermata/vmm/filetype"
	"fermata/vmm/qcow2"
)

// Claimed is one file of a disk, with what somebody says about it.
type Claimed struct {
	Name    string // for errors
	File    io.ReaderAt
	Size    int64 // of the file
	Format  Format
	Backing bool // another image is above it
	Data    bool // no guest boots from the disk
}

// Check refuses a file that does not have its format, or is incomplete. It reads only headers and tables.
// Apply it to a file that is named for the first time, but not to one that a checkpoint needs: that is
// right as it is.
//
// On error: an error of package filetype or qcow2, or that of the file.
func (c Claimed) Check(ctx context.Context) error {
	f, err := filetype.Read(c.Name, c.File, c.Size)
	if err != nil {
		return err
	}
	if c.Format != QCOW2 {
		if err := f.CheckRaw(c.Data); err != nil || c.Backing { // the image above may hold the rest
			return err
		}
		return f.CheckWhole()
	}
	if err := f.CheckQCOW2(); err != nil {
		return err
	}
	image, err := qcow2.NewReader(c.File, nil)
	if err == nil {
		err = image.CheckWhole(ctx, c.Size)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", c.Name, err)
	}
	return nil
}

// Unfit reports whether err says that the content of a file is wrong, and not that it cannot be read.
func Unfit(err error) bool {
	return errors.Is(err, filetype.ErrForeign) || errors.Is(err, filetype.ErrTruncated) ||
		errors.Is(err, qcow2.ErrDamaged) || errors.Is(err, qcow2.ErrCorrupt) || errors.Is(err, qcow2.ErrRefused)
}

// Check applies Claimed.Check to each file of the chain.
func (c *Chain) Check(ctx context.Context, data bool) error {
	for i, l := range c.Layers {
		size, err := l.File.Seek(0, io.SeekEnd)
		if err != nil {
			return err
		}
		layer := Claimed{Name: l.File.Name(), File: l.File, Size: size, Format: l.Format, Backing: i > 0, Data: data}
		if err := layer.Check(ctx); err != nil {
			return err
		}
	}
	return nil
}

// ReadHeader is qcow2.Read, but says what a file seems to be if it is no qcow2 image.
func ReadHeader(name string, file *os.File) (qcow2.Header, error) {
	h, err := qcow2.Read(file)
	if !errors.Is(err, qcow2.ErrCorrupt) {
		return h, err
	}
	size, seekErr := file.Seek(0, io.SeekEnd)
	if f, readErr := filetype.Read(name, file, max(size, 0)); seekErr == nil && readErr == nil && f.CheckQCOW2() != nil {
		return h, both{f.CheckQCOW2(), err}
	}
	return h, fmt.Errorf("%s: %w", name, err)
}

// both is an error that also matches a second one.
type both struct {
	error
	also error
}

// Unwrap returns the two errors.
func (e both) Unwrap() []error { return []error{e.error, e.also} }
