package source

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"sync"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

const aheadBytes = 1 << 20

// conversion makes one file system of layers.
type conversion struct {
	tree     *rootfs.Tree
	z        decompressor
	dir      string // for a file that it needs for a while
	progress Progress

	done, total int64 // bytes of all layers, as they are stored
}

// flatten writes the file system of the layers that add applies.
func flatten(ctx context.Context, to rootfs.Target, root Root, p Progress, add func(*conversion) error) (Root, error) {
	tree, err := rootfs.New(to)
	if err != nil {
		return Root{}, err
	}
	defer tree.Close()
	c := &conversion{tree: tree, dir: filepath.Dir(to.Image.Name()), progress: p}
	defer c.z.close()
	if err := add(c); err != nil {
		return Root{}, err
	}
	root.Corrected = tree.Corrected()
	return root, tree.Finish(ctx)
}

// apply adds a layer, and returns the digest that the configuration of an image has for it.
func (c *conversion) apply(ctx context.Context, layer blob) (digest string, _ error) {
	stored, err := layer.open()
	if err != nil {
		return "", err
	}
	from := &watched{ctx: ctx, from: stored, tell: c.advance}
	if layer.isSquashfs {
		digest, err = c.applySquashfs(ctx, stored, layer.size)
	} else {
		digest, err = c.applyTar(ctx, from)
	}
	return digest, cmp.Or(ctx.Err(), errors.Join(blame(from, err), stored.Close()))
}

func (c *conversion) advance(bytes int) {
	c.done += int64(bytes)
	c.progress("read", c.done, max(c.done, c.total))
}

// blame calls a layer damaged only if it could be read, and its content could be stored.
func blame(from *watched, err error) error {
	if _, local := errors.AsType[*fs.PathError](err); err == nil || from.err != nil || local ||
		fault.ClassOf(err) != fault.Internal {
		return cmp.Or(from.err, err)
	}
	return fault.Wrap(fault.Corrupt, err, "it is damaged or truncated")
}

// applyTar applies an archive, which may be compressed.
func (c *conversion) applyTar(ctx context.Context, stored io.Reader) (digest string, _ error) {
	unpacked, err := c.z.open(stored)
	if err != nil {
		return "", err
	}
	plain, stop := inBackground(func(to io.Writer) error {
		_, err := io.Copy(to, struct{ io.Reader }{unpacked}) // in pieces of the size of its buffer
		return err
	})
	defer stop()
	sum, bounded := sha256.New(), &io.LimitedReader{R: plain, N: 2 * rootfs.MaxBytes}
	plain = bufio.NewReaderSize(io.TeeReader(bounded, sum), aheadBytes)
	if err = c.tree.Apply(ctx, plain); err == nil {
		_, err = io.Copy(io.Discard, plain) // the padding counts for the digest
	}
	if bounded.N == 0 {
		return "", rootfs.ErrTooLarge
	}
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// inBackground runs write in a goroutine, because decompression takes as long as all the rest. stop waits for its end.
func inBackground(write func(io.Writer) error) (_ io.Reader, stop func()) {
	r, w := io.Pipe()
	var writer sync.WaitGroup
	writer.Go(func() {
		buffer := bufio.NewWriterSize(w, aheadBytes)
		w.CloseWithError(cmp.Or(write(buffer), buffer.Flush()))
	})
	return r, func() {
		r.CloseWithError(io.ErrClosedPipe)
		writer.Wait()
	}
}
