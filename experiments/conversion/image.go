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
	"math"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/gzip"
)

// sizeClasses counts the files in the /usr of a Debian with compilers, 130,000 in 6 GiB. Those of class i have from
// 4^i to 4^(i+1) bytes.
var sizeClasses = []int{1014, 234, 864, 6330, 29931, 48336, 25629, 12885, 4397, 979, 333, 107, 40, 5}

// layerPercent divides an image among its layers.
var layerPercent = []int64{4, 12, 40, 28, 10, 5, 1}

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

// census counts regular files and their content.
type census struct{ files, bytes int64 }

func (im image) census() (all census) {
	for _, l := range im.layers {
		all.files, all.bytes = all.files+l.adds.files, all.bytes+l.adds.bytes
	}
	return all
}

// file is one that a layer adds.
type file struct {
	path string
	size int64
}

// plan returns the files of a layer. Most are small, and most bytes are in large ones.
func plan(number int, bytes int64) (files []file) {
	random, total := rand.New(rand.NewPCG(1, uint64(number))), 0
	for _, n := range sizeClasses {
		total += n
	}
	for left := bytes; left > 0; {
		class := 0
		for n := random.IntN(total); n >= sizeClasses[class]; class++ {
			n -= sizeClasses[class]
		}
		size, n := min(int64(math.Pow(4, float64(class)+random.Float64())), left, bytes/4+1), len(files)
		files = append(files, file{
			fmt.Sprintf("usr/lib/layer%d/package-%d/module-%d/source_file_%d.dat", number, n/400, n/10, n), size,
		})
		left -= size
	}
	return files
}

// material returns bytes that gzip shrinks to about a third, as it does programs and libraries.
func material() []byte {
	random := rand.New(rand.NewPCG(2, 2))
	words := make([][]byte, 1<<14)
	for i := range words {
		for range 2 + random.IntN(12) {
			words[i] = append(words[i], byte(random.ExpFloat64()*24))
		}
	}
	var all []byte
	for frequent := rand.NewZipf(random, 1.2, 4, uint64(len(words)-1)); len(all) < 4<<20; {
		all = append(all, words[frequent.Uint64()]...)
	}
	return all
}

// build writes an image whose layers have this many bytes in files. The same size always gives the same image.
func build(ctx context.Context, dir string, bytes int64) (image, error) {
	im, blobs := image{dir, make([]layer, len(layerPercent))}, filepath.Join(dir, "blobs", "sha256")
	if err := os.MkdirAll(blobs, 0o700); err != nil {
		return im, err
	}
	errs, content := make([]error, len(im.layers)), material()
	var writers sync.WaitGroup
	var below []file
	for i, percent := range layerPercent {
		adds, removes := plan(i, bytes*percent/100), []file(nil)
		for j := 0; j < len(below); j += 50 {
			removes = append(removes, below[j])
		}
		below = adds
		writers.Go(func() { im.layers[i], errs[i] = writeLayer(ctx, blobs, adds, removes, content) })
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

func writeLayer(ctx context.Context, blobs string, adds, removes []file, content []byte) (l layer, err error) {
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
	archive := tar.NewWriter(io.MultiWriter(z, plain))
	if l.adds, err = fill(ctx, archive, adds, removes, content); err != nil {
		return l, err
	}
	if err = errors.Join(archive.Close(), z.Close(), buffer.Flush()); err == nil {
		l.Size, err = f.Seek(0, io.SeekCurrent)
	}
	l.MediaType, l.Digest, l.diffID = types.OCILayer, digest(stored), digest(plain)
	l.path = filepath.Join(blobs, l.Digest.Hex)
	return l, errors.Join(err, os.Link(f.Name(), l.path), os.Remove(f.Name()))
}

// fill writes the entries of a layer: whiteouts, files with their directories, and a symbolic link for one in twenty.
func fill(ctx context.Context, archive *tar.Writer, adds, removes []file, content []byte) (c census, err error) {
	header := func(h tar.Header) {
		if h.Mode, h.ModTime = 0o755, time.Unix(1.7e9, 0); err == nil {
			err = errors.Join(ctx.Err(), archive.WriteHeader(&h))
		}
	}
	for _, f := range removes {
		header(tar.Header{Name: path.Join(path.Dir(f.path), ".wh."+path.Base(f.path))})
		c.files, c.bytes = c.files-1, c.bytes-f.size
	}
	at := 0
	for i, f := range adds {
		if i == 0 || path.Dir(f.path) != path.Dir(adds[i-1].path) {
			header(tar.Header{Name: path.Dir(f.path) + "/", Typeflag: tar.TypeDir})
		}
		if i%20 == 0 {
			header(tar.Header{Name: f.path + ".1", Typeflag: tar.TypeSymlink, Linkname: path.Base(f.path)})
		}
		header(tar.Header{Name: f.path, Size: f.size})
		for left := int(f.size); left > 0 && err == nil; {
			n := min(left, len(content)-at)
			_, err = archive.Write(content[at : at+n])
			left, at = left-n, (at+n)%len(content)
		}
		c.files, c.bytes = c.files+1, c.bytes+f.size
	}
	return c, err
}
