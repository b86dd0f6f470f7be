package source

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

const (
	maxLayers   = 1000
	maxDocument = 16 << 20 // bytes of a manifest or configuration
)

// blob is a layer or a document, as it is stored.
type blob struct {
	size int64
	open func() (io.ReadCloser, error)

	isSquashfs bool // as a layer; any other is a tar archive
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
	config  []byte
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
	}, config: config}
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
	return flatten(ctx, to, l.root, p, func(c *conversion) error {
		c.total = l.bytes
		for i, layer := range l.layers {
			got, err := c.apply(ctx, layer)
			if want := l.digests[i]; err == nil && "sha256:"+got != want.String() {
				err = fault.New(fault.Corrupt, "it is damaged: its digest is sha256:%s instead of %s", got, want)
			}
			if err != nil {
				return fmt.Errorf("layer %d of %d: %w", i+1, len(l.layers), err)
			}
		}
		return nil
	})
}
