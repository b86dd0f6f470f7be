package source

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

const (
	maxLayers   = 1000
	maxDocument = 16 << 20 // bytes of a manifest or configuration
	maxWindow   = 128 << 20
	aheadBytes  = 1 << 20
)

var gzipMagic, zstdMagic = []byte{0x1f, 0x8b}, []byte{0x28, 0xb5, 0x2f, 0xfd}

// blob is a layer or a document, as it is stored.
type blob struct {
	size int64
	open func() (io.ReadCloser, error)
}

// read returns a document.
func (b blob) read() ([]byte, error) {
	if b.size > maxDocument {
		return nil, fault.New(fault.Invalid, "a description in it has more than %d bytes", maxDocument)
	}
	from, err := b.open()
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(from, maxDocument))
	return data, errors.Join(err, from.Close())
}

func decode[T any](data []byte) (document T, err error) {
	err = json.Unmarshal(data, &document)
	return document, fault.Wrap(fault.Corrupt, err, "a description in it is damaged")
}

// layered is an image of OCI or Docker. Its configuration has the digest of each layer, and so identifies all of it.
type layered struct {
	io.Closer
	root    Root
	signal  string
	layers  []blob
	digests []v1.Hash // of the layers when they are unpacked
	bytes   int64     // of all layers
}

func newLayered(config []byte, layers []blob, closer io.Closer) (Image, error) {
	c, err := decode[v1.ConfigFile](config)
	if err != nil {
		return nil, err
	}
	l := &layered{Closer: closer, layers: layers, digests: c.RootFS.DiffIDs, signal: c.Config.StopSignal, root: Root{
		Digest: fmt.Sprintf("%x", sha256.Sum256(config)), FileSystem: "erofs",
		Process: Process{c.Config.Entrypoint, c.Config.Cmd, c.Config.Env, c.Config.User, c.Config.WorkingDir},
	}}
	for _, layer := range layers {
		l.bytes += min(max(layer.size, 0), rootfs.MaxBytes+1)
	}
	switch {
	case len(layers) > maxLayers:
		return nil, fault.New(fault.Invalid, "the image has more than %d layers", maxLayers)
	case l.bytes > rootfs.MaxBytes:
		return nil, rootfs.ErrTooLarge
	case len(layers) != len(l.digests):
		return nil, fault.New(fault.Corrupt, "it has %d layers, but its configuration %d", len(layers), len(l.digests))
	}
	return l, wantArchitecture(c.OS, c.Architecture)
}

// Identity implements Image.
func (l *layered) Identity() string { return l.root.Digest }

// StopSignal implements Image.
func (l *layered) StopSignal(context.Context) (string, error) { return l.signal, nil }

// Write implements Image.
func (l *layered) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	tree, err := rootfs.New(to)
	if err != nil {
		return Root{}, err
	}
	defer tree.Close()
	var done int64
	for i, layer := range l.layers {
		stored, err := layer.open()
		if err == nil {
			from := &watched{ctx: ctx, from: stored, tell: func(n int) {
				done += int64(n)
				p("read", done, max(done, l.bytes))
			}}
			err = errors.Join(blame(from, unpack(ctx, from, tree, l.digests[i])), stored.Close())
			err = cmp.Or(ctx.Err(), err)
		}
		if err != nil {
			return Root{}, fmt.Errorf("layer %d of %d: %w", i+1, len(l.layers), err)
		}
	}
	root := l.root
	root.Corrected = tree.Corrected()
	return root, tree.Finish(ctx)
}

// blame calls a layer damaged only if it could be read, and its content could be stored.
func blame(from *watched, err error) error {
	if _, local := errors.AsType[*fs.PathError](err); err == nil || from.err != nil || local ||
		fault.ClassOf(err) != fault.Internal {
		return cmp.Or(from.err, err)
	}
	return fault.Wrap(fault.Corrupt, err, "it is damaged or truncated")
}

// unpack applies a layer, which may be compressed.
func unpack(ctx context.Context, stored io.Reader, tree *rootfs.Tree, want v1.Hash) error {
	buffered := bufio.NewReaderSize(stored, 1<<20)
	var plain io.Reader = buffered
	switch head, _ := buffered.Peek(len(zstdMagic)); { // the next read has the error, too
	case bytes.HasPrefix(head, gzipMagic):
		z, err := gzip.NewReader(buffered)
		if err != nil {
			return err
		}
		plain = z
	case bytes.HasPrefix(head, zstdMagic):
		z, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		if err != nil {
			return err
		}
		defer z.Close()
		plain = z
	}
	plain, stop := readAhead(plain)
	defer stop()
	sum, bounded := sha256.New(), &io.LimitedReader{R: plain, N: 2 * rootfs.MaxBytes}
	plain = bufio.NewReaderSize(io.TeeReader(bounded, sum), aheadBytes)
	err := tree.Apply(ctx, plain)
	if err == nil {
		_, err = io.Copy(io.Discard, plain) // the padding counts for the digest
	}
	switch got := fmt.Sprintf("sha256:%x", sum.Sum(nil)); {
	case bounded.N == 0:
		return rootfs.ErrTooLarge
	case err == nil && got != want.String():
		return fault.New(fault.Corrupt, "it is damaged: its digest is %s instead of %s", got, want)
	}
	return err
}

// readAhead reads in a goroutine, because decompression takes as long as all the rest. stop waits for its end.
func readAhead(from io.Reader) (_ io.Reader, stop func()) {
	r, w := io.Pipe()
	var reader sync.WaitGroup
	reader.Go(func() {
		buffer := bufio.NewWriterSize(w, aheadBytes)
		_, err := buffer.ReadFrom(from)
		w.CloseWithError(cmp.Or(err, buffer.Flush()))
	})
	return r, func() {
		r.CloseWithError(io.ErrClosedPipe)
		reader.Wait()
	}
}
