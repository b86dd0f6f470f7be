package transfer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"fermata/imageio/basefile"
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRepository(t *testing.T) *repository.Repository {
	r, err := repository.Create(t.Context(), repository.Config{Dir: t.TempDir() + "/repository", Compression: "none"})
	must(t, err)
	return r
}

func noise(seed byte, n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

// baseWith writes a file. Its pages of zeros are holes if sparse is set.
func baseWith(t *testing.T, content []byte, sparse bool) manifest.File {
	file, err := os.Create(filepath.Join(t.TempDir(), "root"))
	must(t, err)
	for off := 0; off < len(content); off += 4096 {
		if page := content[off:min(off+4096, len(content))]; !sparse || bytes.Count(page, []byte{0}) < len(page) {
			_, err = file.WriteAt(page, int64(off))
			must(t, err)
		}
	}
	must(t, errors.Join(file.Truncate(int64(len(content))), file.Close()))
	name := basefile.File{SHA256: sha256.Sum256(content)}.ContentName()
	return manifest.File{Disk: "d", Path: file.Name(), SizeBytes: uint64(len(content)), SHA256: name}
}

// checkpointOn returns a repository with the checkpoint web@1, which has a guest for each list of files.
func checkpointOn(t *testing.T, guests ...[]manifest.File) *repository.Repository {
	r := newRepository(t)
	w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
	must(t, err)
	ref, err := w.PutBytes(t.Context(), noise(9, 4096))
	must(t, err)
	res, err := w.Finish(t.Context())
	must(t, err)
	m := &manifest.Manifest{Cluster: "web", Epoch: 1, Packs: res.Packs}
	for i, files := range guests {
		memory := manifest.Object{Kind: manifest.KindMemory, Name: "ram0", ID: ref.ID, SizeBytes: uint64(ref.Size)}
		g := manifest.Guest{Name: string(rune('a' + i)), Objects: []manifest.Object{memory}, Files: files}
		m.Guests = append(m.Guests, g)
	}
	must(t, r.Commit(t.Context(), m))
	return r
}

func exported(t *testing.T, r *repository.Repository, opt ExportOptions) []byte {
	t.Helper()
	var stream bytes.Buffer
	must(t, Export(t.Context(), r, "web", 1, &stream, opt))
	return stream.Bytes()
}

type memoryFile []byte

func (f memoryFile) WriteAt(p []byte, off int64) (int, error) { return copy(f[off:], p), nil }

func isVisible(t *testing.T, r *repository.Repository) bool {
	_, err := r.Manifest(t.Context(), "web", 1)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		t.Fatal(err)
	}
	return err == nil
}

// imported imports a stream into a repository without that checkpoint, and returns the files that it has accepted.
func imported(t *testing.T, to *repository.Repository, stream []byte, key *seal.Key) (files [][]byte, err error) {
	t.Helper()
	put := func(f basefile.File, fill func(io.WriterAt) error) error {
		content := make(memoryFile, f.Size)
		err := fill(content)
		if err == nil {
			files = append(files, content)
		}
		if isVisible(t, to) {
			t.Error("the checkpoint exists before its files")
		}
		return err
	}
	_, _, err = Import(t.Context(), to, bytes.NewReader(stream), ImportOptions{Key: key, Bases: &ImportBases{Put: put}})
	if isVisible(t, to) != (err == nil) {
		t.Errorf("import: %v, but the checkpoint exists: %t", err, err != nil)
	}
	return files, err
}

func TestBases_TravelOnceAndWithoutZeros(t *testing.T) {
	const data = 1<<20 + 5000
	zeros := make([]byte, 3<<20)
	holey := slices.Concat(zeros, noise(1, data), zeros)
	dense := slices.Concat(noise(2, 100), zeros, noise(3, 77))
	gone := baseWith(t, holey, true)
	must(t, os.Remove(gone.Path))
	first := baseWith(t, holey, true)
	r := checkpointOn(t, []manifest.File{gone, baseWith(t, dense, false)}, []manifest.File{first},
		[]manifest.File{first, baseWith(t, nil, true)})
	key, err := seal.NewKey(rand.NewChaCha8([32]byte{}))
	must(t, err)
	for _, key := range []*seal.Key{nil, &key} {
		var done, total int64
		progress := func(d, t int64) { done, total = d, t }
		stream := exported(t, r, ExportOptions{Key: key, Bases: &ExportBases{Discarded: key == nil, Progress: progress}})
		if len(stream) > data+3*zeroBlock {
			t.Errorf("the export has %d bytes for %d bytes of data", len(stream), data)
		}
		if want := int64(len(holey) + len(dense)); done != want || total != want {
			t.Errorf("progress ends at %d of %d, want %d", done, total, want)
		}
		if readable := bytes.Contains(stream, noise(1, 64)); readable != (key == nil) {
			t.Errorf("encrypted: %t, but the file can be read in the export: %t", key != nil, readable)
		}
		files, err := imported(t, newRepository(t), stream, key)
		if err != nil || !slices.EqualFunc(files, [][]byte{holey, dense, nil}, bytes.Equal) {
			t.Errorf("%d files, %v, want the 3 different ones with their contents", len(files), err)
		}
	}
}

func TestBases_ChangeTheVersionOnlyIfCarried(t *testing.T) {
	r := checkpointOn(t, []manifest.File{baseWith(t, noise(1, 5000), true)})
	plain, carrying := exported(t, r, ExportOptions{}), exported(t, r, ExportOptions{Bases: &ExportBases{}})
	if _, _, err := exportKind().Read(bytes.NewReader(carrying), nil); !errors.Is(err, frame.ErrNewerFormat) {
		t.Errorf("a reader of version 1 says %v, want ErrNewerFormat", err)
	}
	if _, _, err := exportKind().Read(bytes.NewReader(plain), nil); err != nil {
		t.Error(err)
	}
	to := newRepository(t)
	_, _, err := Import(t.Context(), to, bytes.NewReader(carrying), ImportOptions{})
	if !errors.Is(err, ErrHasBases) || isVisible(t, to) {
		t.Errorf("import without a place for the files: %v, want ErrHasBases and no checkpoint", err)
	}
	if _, err := imported(t, to, plain, nil); !errors.Is(err, ErrLacksBases) {
		t.Errorf("import that expects files: %v, want ErrLacksBases", err)
	}
	r = checkpointOn(t, nil)
	if !bytes.Equal(exported(t, r, ExportOptions{}), exported(t, r, ExportOptions{Bases: &ExportBases{}})) {
		t.Error("the option changes the export of a checkpoint without base images")
	}
}

func TestBases_UnusableFileFailsTheExport(t *testing.T) {
	content := noise(1, 5000)
	for name, spoil := range map[string]func(path string) error{
		"missing":       os.Remove,
		"longer":        func(path string) error { return os.Truncate(path, 5001) },
		"other content": func(path string) error { return os.WriteFile(path, noise(2, 5000), 0o600) },
	} {
		f := baseWith(t, content, true)
		r := checkpointOn(t, []manifest.File{f})
		must(t, spoil(f.Path))
		for _, discarded := range []bool{false, true} {
			var stream bytes.Buffer
			err := Export(t.Context(), r, "web", 1, &stream, ExportOptions{Bases: &ExportBases{Discarded: discarded}})
			if !errors.Is(err, basefile.ErrUnusable) || damage.Shows(err) || !discarded && stream.Len() > 0 {
				t.Errorf("%s, discarded %t: %v after %d bytes, want ErrUnusable", name, discarded, err, stream.Len())
			}
			if files, err := imported(t, newRepository(t), stream.Bytes(), nil); err == nil || len(files) > 0 {
				t.Errorf("%s: the import accepts %d files: %v", name, len(files), err)
			}
		}
	}
}

func TestBases_ImportTrustsOnlyTheManifest(t *testing.T) {
	content := slices.Concat(noise(1, zeroBlock), make([]byte, zeroBlock), noise(2, 100))
	r := checkpointOn(t, []manifest.File{baseWith(t, content, false)})
	var frames [][]byte // manifest, two pieces, end of the file, the rest
	for rest := exported(t, r, ExportOptions{Bases: &ExportBases{}}); len(rest) > 0; {
		n := int(binary.LittleEndian.Uint32(rest[12:])) + frame.Overhead
		frames, rest = append(frames, rest[:n]), rest[n:]
	}
	encoder, err := pack.NewEncoder(pack.Raw, 1)
	must(t, err)
	forged := func(offset int64, data []byte) []byte {
		body, err := piece{offset, data}.encode(encoder, nil)
		must(t, err)
		whole, err := pieceKind().Encode(body)
		must(t, err)
		return whole
	}
	one, two, end, tail := frames[1], frames[2], frames[3], slices.Concat(frames[4:]...)
	if !bytes.Equal(two, forged(2*zeroBlock, noise(2, 100))) {
		t.Fatal("the export has other pieces than expected")
	}
	to := newRepository(t)
	for name, middle := range map[string][][]byte{
		"no file":          {},
		"lost piece":       {one, end},
		"repeated piece":   {one, one, two, end},
		"exchanged pieces": {two, one, end},
		"no end":           {one, two},
		"other bytes":      {one, forged(2*zeroBlock, noise(3, 100)), end},
		"beyond the end":   {one, two, forged(1<<62, []byte{1}), end},
	} {
		files, err := imported(t, to, slices.Concat(frames[0], slices.Concat(middle...), tail), nil)
		if !errors.Is(err, damage.ErrCorrupt) || len(files) > 0 {
			t.Errorf("%s: %d files, %v, want damage", name, len(files), err)
		}
	}
}

func TestBases_StayOutIfAnotherRoundHasTheID(t *testing.T) {
	r := checkpointOn(t, []manifest.File{baseWith(t, noise(1, 5000), true)})
	stream := bytes.NewReader(exported(t, r, ExportOptions{Bases: &ExportBases{}}))
	put := func(basefile.File, func(io.WriterAt) error) error { return errors.New("got a file") }
	_, _, err := Import(t.Context(), checkpointOn(t, nil), stream, ImportOptions{Bases: &ImportBases{Put: put}})
	if !errors.Is(err, catalog.ErrOutcomeDecided) {
		t.Errorf("%v, want ErrOutcomeDecided", err)
	}
}

func TestBaseDigest_CanBeCancelledInAHole(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := newBaseDigest(func(int64) { cancel() }).matches(ctx, basefile.File{Size: 1 << 44})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("%v, want context.Canceled", err)
	}
}

// FuzzDecodePiece checks that any piece is either refused, or lies where it may.
func FuzzDecodePiece(f *testing.F) {
	const from, to = 4096, 1 << 21
	for _, algorithm := range []pack.Algorithm{pack.Raw, pack.S2, pack.Zstd} {
		encoder, err := pack.NewEncoder(algorithm, 1)
		must(f, err)
		for _, offset := range []int64{0, from, to - 1, 1<<63 - 1, -1} {
			body, err := piece{offset, bytes.Repeat([]byte("some text"), 30)}.encode(encoder, nil)
			must(f, err)
			f.Add(body)
		}
	}
	f.Add([]byte{})
	var decoder pack.Decoder
	f.Fuzz(func(t *testing.T, body []byte) {
		p, err := decodePiece(&decoder, body, nil, from, to)
		switch {
		case err != nil && !errors.Is(err, damage.ErrCorrupt):
			t.Fatalf("%v, want damage", err)
		case err == nil && (len(p.data) == 0 || p.offset < from || p.offset > to-int64(len(p.data))):
			t.Fatalf("%d bytes at offset %d", len(p.data), p.offset)
		}
	})
}
