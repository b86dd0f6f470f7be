// Package imagetest builds container images for tests.
package imagetest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apptainer/sif/v2/pkg/sif"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
)

// Entry is one of a layer.
type Entry struct {
	tar.Header
	Content string
}

// Layer returns the entries that these words stand for:
//
//	dir/    file=content    symbolic->target    hard=>target    empty
func Layer(words string) (entries []Entry) {
	for word := range strings.FieldsSeq(words) {
		e := Entry{Header: tar.Header{Mode: 0o644, ModTime: time.Unix(1e9, 0)}}
		var is bool
		if e.Name, e.Linkname, is = strings.Cut(word, "=>"); is {
			e.Typeflag = tar.TypeLink
		} else if e.Name, e.Linkname, is = strings.Cut(word, "->"); is {
			e.Typeflag = tar.TypeSymlink
		} else if e.Name, e.Content, _ = strings.Cut(word, "="); strings.HasSuffix(e.Name, "/") {
			e.Typeflag, e.Mode = tar.TypeDir, 0o755
		}
		entries = append(entries, e)
	}
	return entries
}

// Must ends the test after an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Tar returns a layer that is not compressed.
func Tar(t testing.TB, entries []Entry) []byte {
	t.Helper()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, e := range entries {
		if e.Size = int64(len(e.Content)); e.Format == tar.FormatUnknown {
			e.Format = tar.FormatPAX // which keeps nanoseconds
		}
		Must(t, w.WriteHeader(&e.Header))
		_, err := w.Write([]byte(e.Content))
		Must(t, err)
	}
	Must(t, w.Close())
	return archive.Bytes()
}

// Layout is a directory with OCI images.
type Layout struct {
	t     testing.TB
	Dir   string
	Index v1.IndexManifest
}

// NewLayout returns an empty one.
func NewLayout(t testing.TB) *Layout {
	l := &Layout{t: t, Dir: t.TempDir(), Index: v1.IndexManifest{SchemaVersion: 2}}
	Must(t, os.MkdirAll(filepath.Join(l.Dir, "blobs", "sha256"), 0o700))
	Must(t, os.WriteFile(filepath.Join(l.Dir, "oci-layout"), []byte(`{"imageLayoutVersion":"1.0.0"}`), 0o600))
	return l
}

func digestOf(data []byte) v1.Hash {
	return v1.Hash{Algorithm: "sha256", Hex: fmt.Sprintf("%x", sha256.Sum256(data))}
}

// Path returns the file of a blob.
func (l *Layout) Path(d v1.Descriptor) string {
	return filepath.Join(l.Dir, "blobs", d.Digest.Algorithm, d.Digest.Hex)
}

// Blob stores a part of an image.
func (l *Layout) Blob(kind types.MediaType, data []byte) v1.Descriptor {
	d := v1.Descriptor{MediaType: kind, Size: int64(len(data)), Digest: digestOf(data)}
	Must(l.t, os.WriteFile(l.Path(d), data, 0o600))
	return d
}

// Document stores a value as JSON.
func Document[T any](l *Layout, kind types.MediaType, value T) v1.Descriptor {
	data, err := json.Marshal(value)
	Must(l.t, err)
	return l.Blob(kind, data)
}

// Image stores the configuration and layers of an image whose program is /solve. kind says how layers are compressed.
func (l *Layout) Image(architecture string, kind types.MediaType, layers ...[]Entry) v1.Manifest {
	m := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1}
	config := v1.ConfigFile{
		OS: "linux", Architecture: architecture, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{"/solve"}, Cmd: []string{"-n", "1"}, Env: []string{"A=b"}, WorkingDir: "/w"},
	}
	for _, entries := range layers {
		data := Tar(l.t, entries)
		if kind == SquashfsLayer {
			data = Squashfs(l.t, entries)
		}
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, digestOf(data))
		m.Layers = append(m.Layers, l.Blob(kind, l.compress(kind, data)))
	}
	m.Config = Document(l, types.OCIConfigJSON, config)
	return m
}

func (l *Layout) compress(kind types.MediaType, data []byte) []byte {
	switch kind {
	case types.OCILayerZStd:
		return zstd.EncodeTo(nil, data)
	case types.OCILayer:
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		_, err := z.Write(data)
		Must(l.t, errors.Join(err, z.Close()))
		return packed.Bytes()
	}
	return data
}

// Tag adds a manifest or an index to the layout's own index.
func (l *Layout) Tag(tag string, d v1.Descriptor) {
	d.Annotations = map[string]string{"org.opencontainers.image.ref.name": tag}
	l.Index.Manifests = append(l.Index.Manifests, d)
	data, err := json.Marshal(l.Index)
	Must(l.t, errors.Join(err, os.WriteFile(filepath.Join(l.Dir, "index.json"), data, 0o600)))
}

// Add stores and tags an image for guests.
func (l *Layout) Add(tag string, layers ...[]Entry) v1.Manifest {
	m := l.Image("amd64", types.OCILayer, layers...)
	l.Tag(tag, Document(l, m.MediaType, m))
	return m
}

// WriteSIF writes a SIF whose system has the magic number and the size of a Squashfs, and then this content.
func WriteSIF(t testing.TB, path string, kind sif.FSType, architecture, content string) {
	t.Helper()
	head := binary.LittleEndian.AppendUint64(append([]byte("hsqs"), make([]byte, 36)...), uint64(48+len(content)))
	system, err := sif.NewDescriptorInput(sif.DataPartition, bytes.NewReader(append(head, content...)),
		sif.OptPartitionMetadata(kind, sif.PartPrimSys, architecture))
	Must(t, err)
	f, err := sif.CreateContainerAtPath(path, sif.OptCreateWithDescriptors(system))
	Must(t, err)
	Must(t, f.UnloadContainer())
}
