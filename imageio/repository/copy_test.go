package repository_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/imageio/transfer"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

func quiet(int64, int64) {}

// otherConfig differs from smallConfig in every option that may differ.
func otherConfig(fsys vfs.FS) Config {
	return Config{FS: fsys, Dir: testDir, Compression: "zstd", RunBytes: 8 * object.PageBytes, Workers: 3, Random: rand.NewChaCha8([32]byte{7})}
}

func TestCopy_BringsWhatIsMissing(t *testing.T) {
	ctx := t.Context()
	from := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	fiveGenerations(t, from)
	fsys := newCrashFS(t, 2)
	to := mustCreate(t, otherConfig(fsys))
	first, err := transfer.Copy(ctx, from, to, "web", 4, quiet)
	if err != nil || first.NewBytes == 0 || first.Present {
		t.Fatalf("first copy: %+v, %v; want new bytes", first, err)
	}
	second, err := transfer.Copy(ctx, from, to, "web", 5, quiet)
	if err != nil || second.NewBytes == 0 || second.NewBytes >= first.NewBytes {
		t.Fatalf("second copy: %+v, %v; want fewer new bytes than in the first (%d)", second, err, first.NewBytes)
	}
	if again, err := transfer.Copy(ctx, from, to, "web", 5, quiet); err != nil || !again.Present || again.StoredBytes != 0 {
		t.Fatalf("repeated copy: %+v, %v; want that the checkpoint is present", again, err)
	}
	wantLastTwo(t, mustOpen(t, otherConfig(fsys), 3))
	// A copy of the copy has the same bytes.
	back := mustCreate(t, smallConfig(newCrashFS(t, 3)))
	if _, err := transfer.Copy(ctx, to, back, "web", 5, quiet); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, back, 5, guestImages(5))
	if _, err := prune.Sweep(ctx, to); err != nil {
		t.Fatal(err)
	}
	wantOnlyLiveFiles(t, to, fsys)

	if _, err := transfer.Copy(ctx, from, to, "web", 9, quiet); !errors.Is(err, ErrNotFound) {
		t.Errorf("copy of a missing checkpoint: error %v, want %v", err, ErrNotFound)
	}
	if err := to.Abort(ctx, "web", 1, "test"); err != nil {
		t.Fatal(err)
	}
	if _, err := transfer.Copy(ctx, from, to, "web", 1, quiet); !errors.Is(err, ErrOutcomeDecided) {
		t.Errorf("copy to an aborted epoch: error %v, want %v", err, ErrOutcomeDecided)
	}
	// A different checkpoint of the same name is not mistaken for the copy.
	other := mustCreate(t, smallConfig(newCrashFS(t, 4)))
	mustCheckpoint(t, other, 5, guestImages(1))
	if _, err := transfer.Copy(ctx, other, to, "web", 5, quiet); !errors.Is(err, ErrOutcomeDecided) {
		t.Errorf("copy over another checkpoint: error %v, want %v", err, ErrOutcomeDecided)
	}
}

func TestCopy_CrashAnywhere(t *testing.T) {
	from := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	fiveGenerations(t, from)
	crashCase(t,
		func(to *Repository) {
			if _, err := transfer.Copy(t.Context(), from, to, "web", 4, quiet); err != nil {
				t.Fatal(err)
			}
		},
		func(ctx context.Context, to *Repository) error {
			_, err := transfer.Copy(ctx, from, to, "web", 5, quiet)
			return err
		},
		func(t *testing.T, to *Repository, fsys *crashfs.FS, done bool) {
			wantRestore(t, to, 4, guestImages(4))
			outcome, err := to.Outcome(t.Context(), "web", 5)
			if err != nil || done && outcome != OutcomeCommitted {
				t.Fatalf("outcome %s, %v; want committed, or none if the copy failed", outcome, err)
			}
			if _, err := transfer.Copy(t.Context(), from, to, "web", 5, quiet); err != nil {
				t.Fatal(err)
			}
			wantLastTwo(t, to)
			if _, err := prune.Sweep(t.Context(), to); err != nil {
				t.Fatal(err)
			}
			wantLastTwo(t, to)
			wantOnlyLiveFiles(t, to, fsys)
		})
}

func TestExport_ImportedIsTheSame(t *testing.T) {
	ctx := t.Context()
	from := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	fiveGenerations(t, from)
	var file bytes.Buffer
	if err := transfer.Export(ctx, from, "web", 5, &file, transfer.ExportOptions{}); err != nil {
		t.Fatal(err)
	}
	whole := file.Bytes()
	for _, cfg := range []Config{otherConfig(newCrashFS(t, 2)), smallConfig(newCrashFS(t, 2))} {
		to := mustCreate(t, cfg)
		m, report, err := transfer.Import(ctx, to, bytes.NewReader(whole), transfer.ImportOptions{})
		if err != nil || m.Epoch != 5 || report.NewBytes == 0 {
			t.Fatalf("import: %+v, %v; want epoch 5 and new bytes", report, err)
		}
		wantRestore(t, to, 5, guestImages(5))
		again := bytes.NewReader(whole)
		if _, report, err := transfer.Import(ctx, to, again, transfer.ImportOptions{}); err != nil || !report.Present {
			t.Fatalf("repeated import: %+v, %v; want that the checkpoint is present", report, err)
		}
		if again.Len() > 0 {
			t.Errorf("repeated import: %d bytes are not read, so an exporter that writes to a pipe fails", again.Len())
		}
	}
}

// TestImport_DamageIsFound truncates an export at many places, and flips bytes in many places.
// No import may commit an incomplete checkpoint.
func TestImport_DamageIsFound(t *testing.T) {
	for _, c := range []struct {
		name, magic string
		key         *seal.Key
	}{{"plain", "FMEXPRUN", nil}, {"encrypted", "FMSEALED", testKey(t, 1)}} {
		t.Run(c.name, func(t *testing.T) { importDamaged(t, c.magic, c.key) })
	}
}

func importDamaged(t *testing.T, magic string, key *seal.Key) {
	ctx := t.Context()
	from := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	mustCheckpoint(t, from, 1, guestImages(1))
	var file bytes.Buffer
	if err := transfer.Export(ctx, from, "web", 1, &file, transfer.ExportOptions{Key: key}); err != nil {
		t.Fatal(err)
	}
	whole := file.Bytes()
	try := func(what string, at int, data []byte) {
		t.Helper()
		to := mustCreate(t, smallConfig(newCrashFS(t, 2)))
		if _, _, err := transfer.Import(ctx, to, bytes.NewReader(data), transfer.ImportOptions{Key: key}); !errors.Is(err, ErrCorrupt) {
			t.Fatalf("%s at %d of %d: error %v, want %v", what, at, len(whole), err, ErrCorrupt)
		}
		wantOutcome(t, to, 1, OutcomeNone)
	}
	for at := 0; at < len(whole); at += 1 + len(whole)/150 {
		try("cut", at, whole[:at])
		flipped := bytes.Clone(whole)
		flipped[at] ^= 0x21
		try("flip", at, flipped)
	}
	try("followed by another export", len(whole), slices.Concat(whole, whole))
	// A missing frame must be noticed.
	next := func(from int) int { return from + bytes.Index(whole[from:], []byte(magic)) }
	first := next(0)
	second := next(first + 8)
	third := next(second + 8)
	try("left out", second, append(bytes.Clone(whole[:second]), whole[third:]...))
	if key != nil { // without encryption, the order of runs does not matter
		fourth := next(third + 8)
		try("exchanged", second, slices.Concat(whole[:second], whole[third:fourth], whole[second:third], whole[fourth:]))
	}
	// Another kind of file.
	to := mustCreate(t, smallConfig(newCrashFS(t, 3)))
	if _, _, err := transfer.Import(ctx, to, strings.NewReader("not an export at all, whatever it may be"), transfer.ImportOptions{}); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("import of another kind of file: error %v, want %v", err, ErrCorrupt)
	}
}
