package main

import (
	"archive/tar"
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/gzip"
)

// image is an OCI layout.
type image struct {
	dir    string
	layers []layer
}

// layer is a file of an image.
type layer struct {
	v1.Descriptor
	path   string
	diffID v1.Hash
	adds   census // what it adds, less what it removes
}

// census counts regular files and their content. text is the bytes of names without their directories, of targets and
// of attributes.
type census struct{ files, bytes, text int64 }

func (im image) census() (all census) {
	for _, l := range im.layers {
		all = census{all.files + l.adds.files, all.bytes + l.adds.bytes, all.text + l.adds.text}
	}
	return all
}

// build writes an image. The same layers always give the same one.
func build(ctx context.Context, dir string, layers []func(*filler)) (image, error) {
	im, blobs := image{dir, make([]layer, len(layers))}, filepath.Join(dir, "blobs", "sha256")
	if err := os.MkdirAll(blobs, 0o700); err != nil {
		return im, err
	}
	errs, content := make([]error, len(layers)), material()
	var writers sync.WaitGroup
	for i, fill := range layers {
		writers.Go(func() { im.layers[i], errs[i] = writeLayer(ctx, blobs, fill, content) })
	}
	writers.Wait()
	config := v1.ConfigFile{OS: "linux", Architecture: "amd64", RootFS: v1.RootFS{Type: "layers"}}
	manifest := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1}
	for _, l := range im.layers {
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, l.diffID)
		manifest.Layers = append(manifest.Layers, l.Descriptor)
	}
	var configErr error
	manifest.Config, configErr = writeDocument(blobs, types.OCIConfigJSON, config)
	top, topErr := writeDocument(blobs, manifest.MediaType, manifest)
	index, indexErr := json.Marshal(v1.IndexManifest{SchemaVersion: 2, Manifests: []v1.Descriptor{top}})
	return im, errors.Join(errors.Join(errs...), configErr, topErr, indexErr,
		os.WriteFile(filepath.Join(dir, "index.json"), index, 0o600),
		os.WriteFile(filepath.Join(dir, "oci-layout"), []byte(`{"imageLayoutVersion":"1.0.0"}`), 0o600))
}

func digest(sum hash.Hash) v1.Hash {
	return v1.Hash{Algorithm: "sha256", Hex: fmt.Sprintf("%x", sum.Sum(nil))}
}

func writeDocument[T any](blobs string, kind types.MediaType, value T) (v1.Descriptor, error) {
	data, err := json.Marshal(value)
	sum := sha256.New()
	sum.Write(data)
	d := v1.Descriptor{MediaType: kind, Size: int64(len(data)), Digest: digest(sum)}
	return d, errors.Join(err, os.WriteFile(filepath.Join(blobs, d.Digest.Hex), data, 0o600))
}

func writeLayer(ctx context.Context, blobs string, fill func(*filler), content []byte) (l layer, err error) {
	f, err := os.CreateTemp(blobs, "")
	if err != nil {
		return l, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	stored, plain := sha256.New(), sha256.New()
	buffer := bufio.NewWriterSize(io.MultiWriter(f, stored), 256<<10)
	z, err := gzip.NewWriterLevel(buffer, 3) // higher ones take longer to write, but hardly to read
	if err != nil {
		return l, err
	}
	entries := filler{ctx: ctx, archive: tar.NewWriter(io.MultiWriter(z, plain)), content: content}
	if fill(&entries); entries.err != nil {
		return l, entries.err
	}
	l.adds = entries.census
	if err = errors.Join(entries.archive.Close(), z.Close(), buffer.Flush()); err == nil {
		l.Size, err = f.Seek(0, io.SeekCurrent)
	}
	l.MediaType, l.Digest, l.diffID = types.OCILayer, digest(stored), digest(plain)
	l.path = filepath.Join(blobs, l.Digest.Hex)
	return l, errors.Join(err, os.Link(f.Name(), l.path), os.Remove(f.Name()))
}
