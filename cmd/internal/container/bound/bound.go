// Package bound makes an image of the files that a container binds. The cache keeps it like any other, and the guest
// gets it as a read-only disk.
//
// Checkpoints refer to that disk by its content, so equal files must give equal bytes in all releases.
package bound

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// FileSystem is that of the image.
const FileSystem = "erofs"

// Name returns the name that a bind has at the top of the image. Binds are counted from 0.
func Name(bind int) string { return fmt.Sprint("bind-", bind) }

var errChanged = fault.WithHint(fault.New(fault.Busy, "the bound files have changed while they were read"),
	"stop the program that writes them, or bind less")

type image struct {
	archive
	identity string
}

// Open reads all files of some binds, to identify them.
func Open(ctx context.Context, binds []spec.Mount) (source.Image, error) {
	i := &image{}
	if err := i.list(ctx, binds); err != nil {
		return nil, err
	}
	var err error
	i.identity, err = i.digest(ctx, io.Discard, func(string, int64, int64) {})
	return i, err
}

func (i *image) digest(ctx context.Context, to io.Writer, p source.Progress) (string, error) {
	sum := sha256.New()
	err := i.write(ctx, io.MultiWriter(sum, to), p)
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// Write implements source.Image. The root has no digest, so that its path depends only on the file system.
func (i *image) Write(ctx context.Context, to rootfs.Target, p source.Progress) (source.Root, error) {
	root := source.Root{FileSystem: FileSystem}
	tree, err := rootfs.New(to)
	if err != nil {
		return root, err
	}
	defer tree.Close()
	r, w := io.Pipe()
	var both errgroup.Group
	both.Go(func() error {
		identity, err := i.digest(ctx, w, p)
		if w.CloseWithError(err); err == nil && identity != i.identity {
			return errChanged
		}
		return err
	})
	both.Go(func() error {
		err := tree.Apply(ctx, r)
		r.CloseWithError(err)
		return err
	})
	if err := both.Wait(); err != nil {
		return root, err
	}
	return root, tree.Finish(ctx)
}

// Identity implements source.Image.
func (i *image) Identity() string { return i.identity }

// StopSignal implements source.Image.
func (*image) StopSignal(context.Context) (string, error) { return "", nil }

// Service implements source.Image.
func (*image) Service(context.Context) (source.Service, error) { return source.Service{}, nil }

// Close implements source.Image.
func (*image) Close() error { return nil }
