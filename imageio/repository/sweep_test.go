package repository_test

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// stepFS calls before ahead of each rename and removal, so that a test can run a step of another
// process at exactly that point.
type stepFS struct {
	vfs.FS
	before func(op, name string)
}

func (s *stepFS) Rename(oldName, newName string) error {
	s.before("rename", newName)
	return s.FS.Rename(oldName, newName)
}

func (s *stepFS) Remove(name string) error {
	s.before("remove", name)
	return s.FS.Remove(name)
}

// twoProcesses returns a repository as two processes have opened it. Epoch 1 is committed. The
// second process, sweeper, calls before ahead of each rename and removal.
func twoProcesses(t *testing.T) (fsys *crashfs.FS, writer, sweeper *Repository, before *func(op, name string)) {
	t.Helper()
	fsys = newCrashFS(t, 1)
	writer = mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, writer, 1, guestImages(1))
	step := func(string, string) {}
	cfg := smallConfig(&stepFS{FS: fsys, before: func(op, name string) { step(op, name) }})
	return fsys, writer, mustOpen(t, cfg, 5), &step
}

// TestSweep_ClaimBeforeCondemning: a round claims an old pack between the first look of a sweep and
// the moment when the sweep condemns the pack. The second look must see the claim.
func TestSweep_ClaimBeforeCondemning(t *testing.T) {
	ctx := t.Context()
	fsys, writer, sweeper, before := twoProcesses(t)
	var finished bool
	var commitErr error
	*before = func(op, name string) {
		if op != "rename" || !strings.Contains(name, condemnedInfix) || finished {
			return
		}
		finished = true
		m, err := write(ctx, writer, 2, guestImages(1))
		if err == nil {
			err = writer.Commit(ctx, m)
		}
		commitErr = err
	}
	if _, err := prune.Delete(ctx, sweeper, "web", 1); err != nil {
		t.Fatal(err)
	}
	if !finished || commitErr != nil {
		t.Fatalf("the round ran: %v; its error: %v", finished, commitErr)
	}
	wantRestore(t, writer, 2, guestImages(1))
	if _, err := prune.Sweep(ctx, sweeper); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, writer, 2, guestImages(1))
	wantOnlyLiveFiles(t, writer, fsys)
}

// TestSweep_ClaimAfterRemoving: a round claims an old pack after a sweep has removed it. The
// round must fail, and the next round must succeed.
func TestSweep_ClaimAfterRemoving(t *testing.T) {
	ctx := t.Context()
	fsys, writer, sweeper, _ := twoProcesses(t)
	if _, err := prune.Delete(ctx, sweeper, "web", 1); err != nil {
		t.Fatal(err)
	}
	if _, err := write(ctx, writer, 2, guestImages(1)); !errors.Is(err, ErrPackMissing) {
		t.Fatalf("the round's error: %v, want %v", err, ErrPackMissing)
	}
	if err := writer.Abort(ctx, "web", 2, "swept"); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, writer, 3, guestImages(1))
	wantRestore(t, writer, 3, guestImages(1))
	if _, err := prune.Sweep(ctx, sweeper); err != nil {
		t.Fatal(err)
	}
	wantOnlyLiveFiles(t, writer, fsys)
}

func TestSweep_KeepsRoundsInFlight(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	m, err := write(ctx, r, 4, guestImages(1))
	if err != nil {
		t.Fatal(err)
	}
	w, err := r.NewWriter(WriterConfig{Cluster: "db", Epoch: 9, Node: "n1"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Abort()
	if _, err := w.PutBytes(ctx, image(50, 100*object.PageBytes)); err != nil { // more than one pack
		t.Fatal(err)
	}
	report, err := prune.Sweep(ctx, mustOpen(t, smallConfig(fsys), 3))
	if err != nil {
		t.Fatal(err)
	}
	if report.Packs != 0 || report.Unfinished != 0 || len(report.InFlight) != 2 {
		t.Fatalf("sweep: %+v, want nothing removed and two rounds in flight", report)
	}
	if err := r.Commit(ctx, m); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Finish(ctx); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, r, 4, guestImages(1))
}

// TestSweep_StopsAtADamagedManifest: a damaged manifest may need any pack, so a sweep must remove
// none.
func TestSweep_StopsAtADamagedManifest(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, guestImages(1))
	mustCheckpoint(t, r, 2, guestImages(2))
	if err := fsys.FlipByte(outcomePath(r, manifest.Round{Cluster: "web", Epoch: 2}), 40, 1); err != nil {
		t.Fatal(err)
	}
	_, err := prune.Delete(ctx, r, "web", 1)
	var d *damage.Error
	if !errors.As(err, &d) || d.Object != "outcome of web@2" {
		t.Fatalf("sweep beside a damaged manifest: error %v, want one that names it", err)
	}
	wantOutcome(t, r, 1, OutcomeDeleted)
	if err := fsys.FlipByte(outcomePath(r, manifest.Round{Cluster: "web", Epoch: 2}), 40, 1); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, r, 2, guestImages(2))

	// The damaged checkpoint can be deleted.
	if err := fsys.FlipByte(outcomePath(r, manifest.Round{Cluster: "web", Epoch: 2}), 40, 1); err != nil {
		t.Fatal(err)
	}
	if _, err := prune.Delete(ctx, r, "web", 2); err != nil {
		t.Fatal(err)
	}
	wantOnlyLiveFiles(t, r, fsys)
}

// TestSweep_KilledBetweenLooks: a sweep that is killed between its two looks leaves condemned packs.
// Readers must still find them, and the next sweep must give them back.
func TestSweep_KilledBetweenLooks(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	m := mustCheckpoint(t, r, 1, guestImages(1))
	for _, id := range packIDs(t, m) {
		if err := fsys.Rename(packPath(r, id), packDir(r, id)+"/"+id.String()+condemnedInfix+"0123456789abcdef"); err != nil {
			t.Fatal(err)
		}
	}
	wantRestore(t, mustOpen(t, smallConfig(fsys), 2), 1, guestImages(1))
	report, err := prune.Sweep(ctx, r)
	if err != nil || report.Rescued != len(m.Packs) || report.Packs != 0 {
		t.Fatalf("sweep: %+v, %v; want %d packs given back", report, err, len(m.Packs))
	}
	wantRestore(t, r, 1, guestImages(1))
	wantOnlyLiveFiles(t, r, fsys)
}

// TestSweep_CancelledGivesBack: a sweep that is cancelled while it condemns packs gives all of them
// back.
func TestSweep_CancelledGivesBack(t *testing.T) {
	fsys, writer, sweeper, before := twoProcesses(t)
	doomed := map[string][]byte{"a": image(9, 80*object.PageBytes)}
	m := mustCheckpoint(t, writer, 2, doomed)
	if len(m.Packs) < 3 {
		t.Fatalf("%d packs prove nothing", len(m.Packs))
	}
	packs := func() (n int) {
		for _, path := range allFiles(t, fsys, packsDir(writer)) {
			if strings.HasSuffix(path, packSuffix) {
				n++
			} else {
				t.Errorf("left behind: %s", path)
			}
		}
		return n
	}
	all, most := packs(), 0
	for at := 1; ; at++ {
		ctx, cancel := context.WithCancel(t.Context())
		condemned := 0
		*before = func(op, name string) {
			if op == "rename" && strings.Contains(name, condemnedInfix) {
				if condemned++; condemned == at {
					cancel()
				}
			}
		}
		_, err := prune.Delete(ctx, sweeper, "web", 2)
		cancel()
		most = max(most, condemned)
		if err == nil {
			break // all packs were condemned before the sweep could be cancelled
		}
		if !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		if n := packs(); n != all {
			t.Fatalf("cancelled at pack %d: %d packs of %d are left", at, n, all)
		}
	}
	if most < 2 || packs() != all-most {
		t.Fatalf("condemned %d packs, %d of %d are left", most, packs(), all)
	}
	wantRestore(t, writer, 1, guestImages(1))
	wantOnlyLiveFiles(t, writer, fsys)
}

// TestDelete_KeepsSharedPacks deletes checkpoints one by one. The others must stay readable, and
// Delete must report the number of bytes that it has freed.
func TestDelete_KeepsSharedPacks(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	for g := 1; g <= 6; g++ {
		mustCheckpoint(t, r, uint64(g), guestImages(g))
	}
	size := func() (sum uint64) {
		for _, path := range allFiles(t, fsys, packsDir(r)) {
			info, err := fsys.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			sum += uint64(info.Size)
		}
		return sum
	}
	for g := 1; g <= 5; g++ {
		before := size()
		freed, err := prune.Delete(ctx, r, "web", uint64(g))
		if err != nil {
			t.Fatal(err)
		}
		if got := before - size(); got != freed {
			t.Fatalf("freed %d bytes, reported %d", got, freed)
		}
		for rest := g + 1; rest <= 6; rest++ {
			wantRestore(t, r, uint64(rest), guestImages(rest))
		}
	}
	wantOnlyLiveFiles(t, r, fsys)
}

// TestDelete_CountsWhatItFreed: a compaction was killed before it removed the old bytes of a pack.
// The deletion of the checkpoint frees them, and must count them.
func TestDelete_CountsWhatItFreed(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	m := mustCheckpoint(t, r, 1, guestImages(1))
	before := bytesIn(t, fsys, packsDir(r))
	to, err := pack.NewID(nil)
	if err != nil {
		t.Fatal(err)
	}
	id := packIDs(t, m)[0]
	if err := fsys.Rename(packPath(r, id), movedPath(r, id, to)); err != nil {
		t.Fatal(err)
	}
	if freed, err := prune.Delete(ctx, r, "web", 1); err != nil || freed != before || bytesIn(t, fsys, packsDir(r)) != 0 {
		t.Fatalf("freed %d bytes, %v; want all %d", freed, err, before)
	}
}

// TestDelete_FailsAfterASweep: there is no room for a tombstone, not even after a sweep. Delete must
// report the bytes that the sweep has freed.
func TestDelete_FailsAfterASweep(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, guestImages(1))
	before := bytesIn(t, fsys, packsDir(r))
	if _, err := write(ctx, r, 2, guestImages(3)); err != nil {
		t.Fatal(err)
	}
	if err := r.Abort(ctx, "web", 2, "test"); err != nil {
		t.Fatal(err)
	}
	want := bytesIn(t, fsys, packsDir(r)) - before
	fsys.Inject(func(op crashfs.Op) error {
		if op.Kind == "create" || op.Kind == "truncate" {
			return syscall.ENOSPC
		}
		return nil
	})
	freed, err := prune.Delete(ctx, r, "web", 1)
	if !errors.Is(err, syscall.ENOSPC) || want == 0 || freed != want {
		t.Fatalf("freed %d bytes, %v; want %d, and %v", freed, err, want, syscall.ENOSPC)
	}
}

// TestWriter_AfterItsEpochWasSwept: a node that was cut off continues to write for an epoch that was
// aborted and swept. It must fail without doing harm.
func TestWriter_AfterItsEpochWasSwept(t *testing.T) {
	ctx := t.Context()
	fsys := newCrashFS(t, 1)
	slow := mustCreate(t, smallConfig(fsys))
	w, err := slow.NewWriter(WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.PutBytes(ctx, image(1, 30*object.PageBytes)); err != nil {
		t.Fatal(err)
	}
	other := mustOpen(t, smallConfig(fsys), 4)
	if err := other.Abort(ctx, "web", 1, "n1 is silent"); err != nil {
		t.Fatal(err)
	}
	if _, err := prune.Sweep(ctx, other); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Finish(ctx); err == nil {
		t.Fatal("Finish succeeded although the epoch was swept")
	}
	mustCheckpoint(t, other, 2, guestImages(2))
	if _, err := prune.Sweep(ctx, other); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, other, 2, guestImages(2))
	wantOnlyLiveFiles(t, other, fsys)
}
