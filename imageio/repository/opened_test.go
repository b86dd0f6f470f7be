package repository_test

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"syscall"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
)

func openFirst(t *testing.T, r *Repository, m *manifest.Manifest) *Opened {
	t.Helper()
	rd, err := r.NewReader(t.Context(), m.Packs)
	if err != nil {
		t.Fatal(err)
	}
	o, err := rd.Open(t.Context(), m.Guests[0].Objects[0].Ref())
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// wantInSteps reads an image from front to back.
func wantInSteps(t *testing.T, o *Opened, want []byte, step int) {
	t.Helper()
	for off := 0; off < len(want); off += step {
		got := bytes.Repeat([]byte{0xff}, step)
		n, err := o.ReadAt(t.Context(), got, int64(off))
		if !bytes.Equal(got[:n], want[off:min(off+step, len(want))]) || (n < step) != (err == io.EOF) {
			t.Errorf("%d of %d bytes at %d differ (%v)", n, step, off, err)
			return
		}
	}
}

// countReads counts the reads of files from now on.
func countReads(fsys *crashfs.FS) *int {
	reads := new(int)
	fsys.Inject(func(op crashfs.Op) error {
		if op.Kind == "read" {
			*reads++
		}
		return nil
	})
	return reads
}

// The image has more runs than the cache holds.
func TestOpened_ReadsAnyPart(t *testing.T) {
	want := make([]byte, 3*object.LeafBytes+123)
	data := extent.Of(extent.Extent{Off: 8192, Len: 1 << 20}, extent.Extent{Off: 3*object.LeafBytes - 4096, Len: 4096 + 123})
	for e := range data.All() {
		copy(want[e.Off:e.End()], noise(uint64(e.Off), 1<<20))
	}
	r := mustCreate(t, encrypted(t, smallConfig(newCrashFS(t, 1)), 1))
	o := openFirst(t, r, mustCheckpoint(t, r, 1, map[string][]byte{"a": want}))
	var wg sync.WaitGroup
	for _, step := range []int{3000, 4096, 70_001, 5 << 20} {
		wg.Go(func() { wantInSteps(t, o, want, step) })
	}
	wg.Wait()
	if got, err := o.Data(t.Context()); err != nil || !got.Equal(data) {
		t.Errorf("data %v, %v; want %v", got, err, data)
	}
}

func TestOpened_KeepsRunsButNoErrors(t *testing.T) {
	fsys, want := newCrashFS(t, 1), noise(1, 16*object.PageBytes)
	r := mustCreate(t, smallConfig(fsys))
	o := openFirst(t, r, mustCheckpoint(t, r, 1, map[string][]byte{"a": want}))
	fsys.Inject(func(crashfs.Op) error { return syscall.ETIMEDOUT })
	if _, err := o.ReadAt(t.Context(), make([]byte, 1), 0); !errors.Is(err, syscall.ETIMEDOUT) {
		t.Fatalf("read from a file system that fails: %v", err)
	}
	reads := countReads(fsys)
	wantInSteps(t, o, want, 512)
	if *reads != 9 {
		t.Errorf("%d reads, want 8 runs of pages and one of nodes", *reads)
	}
}

// compactAll deletes all checkpoints but the newest, and compacts its packs.
func compactAll(t *testing.T, r *Repository) {
	t.Helper()
	plan, err := prune.NewPlan(t.Context(), r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
	if err != nil {
		t.Fatal(err)
	}
	if report, err := plan.Execute(t.Context()); err != nil || report.Compacted == 0 {
		t.Fatalf("%+v, %v; want packs compacted", report, err)
	}
}

func TestOpened_FollowsCompaction(t *testing.T) {
	r, all := mustCreate(t, smallConfig(newCrashFS(t, 1))), noise(1, 16*object.PageBytes)
	mustCheckpoint(t, r, 1, map[string][]byte{"a": all})
	want := all[object.PageBytes:]
	o := openFirst(t, r, mustCheckpoint(t, r, 2, map[string][]byte{"a": want}))
	compactAll(t, r)
	wantInSteps(t, o, want, 1000)
}
