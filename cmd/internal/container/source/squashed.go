package source

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source/squashfs"
)

// The layers that SingularityCE puts into an OCI-SIF, and pushes from there to a registry.
const (
	squashfsLayer = "application/vnd.sylabs.image.layer.v1.squashfs"
	overlayLayer  = "application/vnd.sylabs.image.layer.v1.ext3"
)

// applySquashfs applies a Squashfs. That is read in no order, so a download is first copied to a file.
func (c *conversion) applySquashfs(ctx context.Context, stored io.Reader, size int64) (digest string, err error) {
	p := c.progress
	whole, isLocal := stored.(io.ReaderAt)
	if !isLocal {
		var spool *os.File
		if spool, err = os.CreateTemp(c.dir, "layer"); err != nil {
			return "", err
		}
		defer func() { err = errors.Join(err, spool.Close(), os.Remove(spool.Name())) }()
		from := io.LimitReader(counted(ctx, stored, "download", size, p), rootfs.MaxBytes)
		if size, err = io.Copy(spool, from); err != nil {
			return "", err
		}
		whole = spool
	}
	files, err := squashfs.Open(&countedAt{from: whole, left: size, tell: c.advance}, size)
	if err != nil {
		return "", err
	}
	layer, stop := inBackground(files.WriteLayer)
	err = c.tree.Apply(ctx, bufio.NewReaderSize(layer, aheadBytes))
	if stop(); err != nil {
		return "", err
	}
	sum := sha256.New() // afterwards, so that it covers a change of the file, too
	_, err = io.CopyBuffer(sum, counted(ctx, io.NewSectionReader(whole, 0, size), "verify", size, p), make([]byte, 1<<20))
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// counted reports the reading of total bytes as a step.
func counted(ctx context.Context, from io.Reader, step string, total int64, p Progress) io.Reader {
	done := int64(0)
	return &watched{ctx: ctx, from: from, tell: func(n int) {
		done += int64(n)
		p(step, done, max(done, total))
	}}
}

// countedAt reports how many bytes have been read, up to the size of the file.
type countedAt struct {
	from         io.ReaderAt
	tell         func(bytes int)
	left, untold int64
}

// ReadAt implements io.ReaderAt, but only for one goroutine.
func (c *countedAt) ReadAt(p []byte, at int64) (int, error) {
	if c.untold = min(c.untold+int64(len(p)), c.left); c.untold >= aheadBytes { // most reads are of a few bytes
		c.tell(int(c.untold))
		c.left, c.untold = c.left-c.untold, 0
	}
	return c.from.ReadAt(p, at)
}
