package diskfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/internal/imagelock"
	"fermata/vmm/filetype"
	"fermata/vmm/qcow2"
)

// Errors of this package, for errors.Is.
var (
	// ErrAmbiguous: the caller has to name the format of an image.
	ErrAmbiguous = errors.New("its format is not certain")
	// ErrInUse: somebody writes to an image.
	ErrInUse = errors.New("in use")
)

// maxChain bounds the files of a chain, and so ends one that forms a loop.
const maxChain = 256

// Chain is a disk whose files Open has opened.
type Chain struct {
	*Disk
	Layers []Layer // the topmost first

	opened []fs.FileInfo // of each layer, when it was opened
}

// Open opens an image and its backing files, wherever they are. Until Close, QEMU and its tools
// refuse to write to them.
//
// If format is empty, Open recognises it where a mistake cannot reveal another file: a guest can
// write a qcow2 header to its raw disk, and name any file of the host as the backing file.
//
// On error: ErrAmbiguous, ErrInUse, an error of package qcow2, or that of the file system.
func Open(path string, format Format) (*Chain, error) {
	c := &Chain{}
	err := c.open(path, format)
	if err == nil {
		c.Disk, err = Of(c.Layers)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Chain) open(path string, format Format) error {
	if len(c.Layers) == maxChain {
		return fmt.Errorf("%s: more than %d images in the chain of backing files", path, maxChain)
	}
	f, err := openUnmounted(path, os.O_RDONLY)
	if err != nil {
		return err
	}
	info, err := lock(f)
	if err == nil && format == "" {
		format, err = recognise(f, info)
	}
	c.Layers, c.opened = append(c.Layers, Layer{f, format}), append(c.opened, info)
	if err != nil || format != QCOW2 {
		return err
	}
	h, err := ReadHeader(path, f)
	if err != nil {
		return err
	}
	if h.Backing == "" {
		return nil
	}
	if path, err = h.BackingPath(path); err != nil {
		return err
	}
	return c.open(path, Format(h.BackingFormat))
}

func openUnmounted(path string, access int) (*os.File, error) {
	// O_NONBLOCK keeps a named pipe from blocking us. O_EXCL refuses a block device that is
	// mounted, and Linux ignores it for other files (open(2)).
	f, err := os.OpenFile(path, access|unix.O_NONBLOCK|unix.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("%s is %w: it is mounted, or a part of another device", path, ErrInUse)
	}
	return f, err
}

// Claim opens an image in order to overwrite or replace it. Until the file is closed, QEMU and its
// tools refuse to use it. That needs a file system with locks.
//
// On error: ErrInUse, also if somebody only reads the image, or that of the file system.
func Claim(path string) (*os.File, error) {
	f, err := openUnmounted(path, os.O_WRONLY)
	if err != nil {
		return nil, err
	}
	err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
		return nil, errors.Join(fmt.Errorf("%s is %w: QEMU or another program has locked it", path, ErrInUse), f.Close())
	}
	return f, nil
}

// lock checks that f can be an image, and excludes writers in the way that QEMU does. On a file
// system without locks, only Unchanged notices them.
func lock(f *os.File) (fs.FileInfo, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		return nil, fmt.Errorf("%s is a directory; name the image in it", f.Name())
	}
	if !info.Mode().IsRegular() && info.Mode().Type() != fs.ModeDevice {
		return nil, fmt.Errorf("%s is neither a file nor a block device", f.Name())
	}
	if err := imagelock.Read(f); err != nil {
		return nil, fmt.Errorf("%s is %w: %w", f.Name(), ErrInUse, err)
	}
	return info, nil
}

func recognise(f *os.File, info fs.FileInfo) (Format, error) {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	head, err := filetype.Read(f.Name(), f, size)
	if err != nil {
		return "", err
	}
	extension := filepath.Ext(f.Name())
	if head.CheckQCOW2() != nil {
		if err := head.CheckRaw(false); err != nil {
			return "", both{err, ErrAmbiguous}
		}
		if extension != ".qcow2" {
			return Raw, nil
		}
	}
	switch h, err := qcow2.Read(f); {
	case err != nil:
		return "", fmt.Errorf("%s: %w, so %w", f.Name(), err, ErrAmbiguous)
	case h.Backing != "":
		return "", fmt.Errorf("%s has a qcow2 header that names the backing file %q, but a guest can write that to a raw disk, so %w", f.Name(), h.Backing, ErrAmbiguous)
	case extension == ".raw" || !info.Mode().IsRegular():
		return "", fmt.Errorf("%s has a qcow2 header, but a guest can write that to a raw disk, so %w", f.Name(), ErrAmbiguous)
	}
	return QCOW2, nil
}

// Unchanged returns ErrInUse if the size or the modification time of a file has changed since Open.
func (c *Chain) Unchanged() error {
	for i, l := range c.Layers {
		now, err := l.File.Stat()
		if err != nil {
			return err
		}
		if was := c.opened[i]; now.Size() != was.Size() || !now.ModTime().Equal(was.ModTime()) {
			return fmt.Errorf("%s is %w: it changed while it was read", l.File.Name(), ErrInUse)
		}
	}
	return nil
}

// Close closes the files.
func (c *Chain) Close() error {
	var errs []error
	for _, l := range c.Layers {
		errs = append(errs, l.File.Close())
	}
	return errors.Join(errs...)
}
