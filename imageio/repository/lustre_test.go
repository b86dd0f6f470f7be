package repository_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
)

// onLustre runs a test with one metadata server, with several, and with striped directories. Its seeds include power
// failures that lose everything that they may.
func onLustre(t *testing.T, test func(t *testing.T, fsys *crashfs.FS, seed uint64)) {
	for _, l := range []crashfs.Lustre{{Servers: 1}, {Servers: 7}, {Servers: 7, Striped: true}} {
		for seed := range uint64(6) {
			t.Run(fmt.Sprintf("%+v/%d", l, seed), func(t *testing.T) { test(t, crashfs.NewLustre(seed, l), seed) })
		}
	}
}

func reopen(t *testing.T, fsys *crashfs.FS, seed uint64) (*repository.Repository, *crashfs.FS) {
	t.Helper()
	after := fsys.Reboot()
	return mustOpen(t, crashConfig(t, after, seed), byte(fsys.Ops())), after
}

func TestLustre_KeepsWhatWasReported(t *testing.T) {
	onLustre(t, func(t *testing.T, fsys *crashfs.FS, seed uint64) {
		ctx := t.Context()
		mustCreate(t, crashConfig(t, fsys, seed))
		r, fsys := reopen(t, fsys, seed)
		step := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			r, fsys = reopen(t, fsys, seed)
		}
		step(r.Own(ctx, "site", "a site"))
		if _, err := r.Owner(ctx); err != nil {
			t.Error(err)
		}
		step(checkpoint(ctx, r, 1, guestImages(1)))
		wantRestore(t, r, 1, guestImages(1))
		step(r.Abort(ctx, "web", 2, "a node is silent"))
		wantOutcome(t, r, 2, repository.OutcomeAborted)
		m, err := r.Manifest(ctx, "web", 1)
		step(errors.Join(err, r.Hold(ctx, m, 3)))
		_, err = prune.Delete(ctx, r, "web", 1)
		step(err)
		wantOutcome(t, r, 1, repository.OutcomeDeleted)
		if _, err := prune.Sweep(ctx, r); err != nil || r.CheckReadable(ctx, m) != nil {
			t.Errorf("the hold was lost: %v, %v", err, r.CheckReadable(ctx, m))
		}
	})
}

// Whoever acts on an outcome has made it durable, also if its writer died before the sync.
func TestLustre_KeepsAnOutcomeThatWasSeen(t *testing.T) {
	onLustre(t, func(t *testing.T, fsys *crashfs.FS, seed uint64) {
		r := mustCreate(t, crashConfig(t, fsys, seed))
		linked := false
		fsys.Inject(func(op crashfs.Op) error {
			if linked {
				return syscall.EIO
			}
			linked = op.Kind == "link"
			return nil
		})
		if err := checkpoint(t.Context(), r, 1, guestImages(1)); !errors.Is(err, repository.ErrMaybeRecorded) {
			t.Fatal(err)
		}
		fsys.Inject(nil)
		wantOutcome(t, r, 1, repository.OutcomeCommitted)
		r, _ = reopen(t, fsys, seed)
		wantRestore(t, r, 1, guestImages(1))
	})
}

func TestLustre_CrashAnywhereInAPrune(t *testing.T) {
	work := func(ctx context.Context, r *repository.Repository) error {
		_, err := planAndPrune(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
		return err
	}
	onLustre(t, func(t *testing.T, fsys *crashfs.FS, seed uint64) {
		r := mustCreate(t, crashConfig(t, fsys, seed))
		for epoch, done := 1, false; !done; epoch += 2 {
			mustCheckpoint(t, r, uint64(epoch), guestImages(epoch))
			mustCheckpoint(t, r, uint64(epoch+1), guestImages(epoch+1))
			fsys.CrashAfter(6*epoch + 2*int(seed))
			done = work(t.Context(), r) == nil
			r, fsys = reopen(t, fsys, seed)
			wantRestore(t, r, uint64(epoch+1), guestImages(epoch+1))
		}
	})
}

func TestLustre_KeepsARemovalWithoutANewFile(t *testing.T) {
	for seed := range uint64(6) {
		fsys := crashfs.NewLustre(seed, crashfs.Lustre{Servers: 3})
		r := mustCreate(t, crashConfig(t, fsys, seed))
		if err := r.Own(t.Context(), "site", "a site"); err != nil {
			t.Fatal(err)
		}
		fsys.Inject(func(op crashfs.Op) error {
			if op.Kind == "create" && seed%2 == 0 {
				return syscall.EDQUOT
			}
			return nil
		})
		if _, err := r.Disown(t.Context()); err != nil {
			t.Fatal(err)
		}
		r, fsys = reopen(t, fsys, seed)
		if owner, err := r.Owner(t.Context()); !errors.Is(err, repository.ErrNotFound) {
			t.Errorf("seed %d: the owner is back: %v, %v", seed, owner, err)
		}
		if files := strings.Join(allFiles(t, fsys, testDir), " "); strings.Contains(files, ".fermata-sync") {
			t.Errorf("seed %d: left behind: %s", seed, files)
		}
	}
}
