package repository_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository" //nolint:revive // as in the other tests of this package
	"fermata/imageio/scrub"
	"fermata/imageio/seal"
	"fermata/imageio/stats"
	"fermata/imageio/transfer"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// errMisjudged says that a verb has succeeded with a wrong statement about an intact repository.
var errMisjudged = errors.New("wrong result")

func misjudged(wrong bool, err error) error {
	if err == nil && wrong {
		return errMisjudged
	}
	return err
}

// duringOutages calls verb once for each of its file operations, from which on so many operations fail with errno.
// Each call gets a copy of start, which check then sees without faults.
func duringOutages(
	t *testing.T, start *crashfs.FS, errno syscall.Errno, length int, verb, check func(*Repository) error,
) {
	t.Helper()
	for first, n := 0, 1; first < n; first++ {
		fsys := start.Reboot()
		r := mustOpen(t, smallConfig(fsys), 2)
		var hit crashfs.Op
		n = 0
		fsys.Inject(func(op crashfs.Op) error {
			if errno == syscall.ENOENT && (op.Kind == "read" || op.Kind == "write" || op.Kind == "sync") {
				return nil // open files outlast their mount
			}
			if n++; n == first+1 {
				hit = op
			}
			if n > first && n <= first+length {
				return errno
			}
			return nil
		})
		err := verb(r)
		fsys.Inject(nil)
		for _, verdict := range []error{errMisjudged, ErrCorrupt, ErrNotFound, ErrPackMissing} {
			if errors.Is(err, verdict) {
				t.Fatalf("%d times %q from %s %s on: %v", length, errno, hit.Kind, hit.Name, err)
			}
		}
		if err := check(r); err != nil {
			t.Fatalf("after %d times %q from %s %s on: %v", length, errno, hit.Kind, hit.Name, err)
		}
	}
}

// withoutEmptyShards saves each listing of the packs 250 operations that are all alike.
func withoutEmptyShards(t *testing.T, fsys vfs.FS) {
	for i := range 256 {
		_ = fsys.RemoveDir(fmt.Sprintf("%s/packs/%02x", testDir, i)) // fails unless it is empty
	}
	succeed(t, fsys.SyncDir(testDir+"/packs"))
}

// TestOutage_IsNeitherDamageNorAbsence: at any operation of any verb, the file system is unmounted or fails, or the
// process has no descriptors. The verb may fail, but it calls nothing damaged or missing, and destroys nothing.
func TestOutage_IsNeitherDamageNorAbsence(t *testing.T) {
	ctx, start := t.Context(), newCrashFS(t, 1)
	r := mustCreate(t, bigPackConfig(start))
	images := func(n int) map[string][]byte { return map[string][]byte{"a": image(n, 6*object.PageBytes)} }
	mustCheckpoint(t, r, 1, images(1))
	m := mustCheckpoint(t, r, 2, images(2))
	withoutEmptyShards(t, start)
	want := images(2)["a"]
	restores := func(r *Repository) error {
		got, err := restore(ctx, r, 2)
		return misjudged(!bytes.Equal(got["a"], want), err)
	}
	unharmed := func(r *Repository) error {
		for _, path := range allFiles(t, r.Config().FS, testDir) {
			if strings.Contains(path, ".damage") {
				return fmt.Errorf("%s exists", path)
			}
		}
		return restores(r)
	}
	for name, verb := range map[string]func(*Repository) error{
		"restore":    restores,
		"checkpoint": func(r *Repository) error { return checkpoint(ctx, r, 3, images(3)) },
		"hold":       func(r *Repository) error { return r.Hold(ctx, m, 3) },
		"export": func(r *Repository) error {
			return transfer.Export(ctx, r, "web", 2, io.Discard, transfer.ExportOptions{})
		},
		"outcome": func(r *Repository) error {
			outcome, err := r.Outcome(ctx, "web", 2)
			return misjudged(outcome != OutcomeCommitted, err)
		},
		"list": func(r *Repository) error {
			all, err := r.Checkpoints(ctx, "web")
			if len(all) == 2 {
				return errors.Join(all[0].Err, all[1].Err) // which must be no verdict either
			}
			return misjudged(true, err)
		},
		"stats": func(r *Repository) error {
			s, err := stats.Of(ctx, r, func(int, int) {})
			if err != nil || len(s.Checkpoints) != 2 {
				return misjudged(true, err)
			}
			err = errors.Join(s.Checkpoints[0].Err, s.Checkpoints[1].Err)
			return misjudged(err != nil && !errors.Is(err, syscall.EIO), nil)
		},
		"verify": func(r *Repository) error {
			report, err := scrub.Verify(ctx, r, m, scrub.VerifyOptions{})
			return misjudged(len(report.Damage) > 0, err)
		},
		"repair": func(r *Repository) error {
			report, err := scrub.Repair(ctx, r, nil)
			return misjudged(len(report.Found.Damage) > 0 || report.Found.Checkpoints != 2, err)
		},
		"prune": func(r *Repository) error {
			plan, err := prune.NewPlan(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
			if err != nil {
				return err
			}
			report, err := plan.Execute(ctx)
			return misjudged(len(report.Damaged) > 0, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, errno := range []syscall.Errno{syscall.ENOENT, syscall.EMFILE, syscall.EIO} {
				for _, length := range []int{1, 1 << 20} {
					duringOutages(t, start, errno, length, verb, unharmed)
				}
			}
		})
	}
}

// TestOutage_OfTheIntactCopy: an object is not lost while one of its copies cannot be read.
func TestOutage_OfTheIntactCopy(t *testing.T) {
	for i := range 4 {
		fsys := newCrashFS(t, 1)
		r := mustCreate(t, bigPackConfig(fsys))
		_, ids := twins(t, r, 1, image(1, 6*object.PageBytes))
		if path := packPath(r, ids[i%2]); i < 2 {
			spoil(t, r, fsys, ids[i])
		} else {
			succeed(t, errors.Join(fsys.Remove(path), fsys.SyncDir(filepath.Dir(path))))
		}
		withoutEmptyShards(t, fsys)
		restores := func(r *Repository) error { _, err := restore(t.Context(), r, 1); return err }
		duringOutages(t, fsys, syscall.EMFILE, 1, restores, restores)
	}
}

func TestOutage_LeavesTheMountPointAlone(t *testing.T) {
	key, err := seal.NewKey(rand.Reader)
	succeed(t, err)
	cfg := Config{Dir: filepath.Join(t.TempDir(), "repository"), Key: &key}
	r := mustCreate(t, cfg)
	m := mustCheckpoint(t, r, 1, guestImages(1))
	succeed(t, errors.Join(os.Rename(cfg.Dir, cfg.Dir+".away"), os.Mkdir(cfg.Dir, 0o700)))
	err = r.AddKey(key)
	if left, _ := os.ReadDir(cfg.Dir); !errors.Is(err, ErrAway) || len(left) > 0 {
		t.Errorf("add a key: %v, and the mount point has %v; want %v and nothing", err, left, ErrAway)
	}
	mustCreate(t, cfg)
	if err := r.CheckReadable(t.Context(), m); !errors.Is(err, ErrAway) {
		t.Errorf("with another repository in its place: %v, want %v", err, ErrAway)
	}
}

func TestImport_UnreadableIsNotTruncated(t *testing.T) {
	r := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	_, _, err := transfer.Import(t.Context(), r, iotest.ErrReader(syscall.ESTALE), transfer.ImportOptions{})
	if !errors.Is(err, syscall.ESTALE) || errors.Is(err, ErrCorrupt) {
		t.Errorf("error %v, want %v and no damage", err, syscall.ESTALE)
	}
}

// overtakenFS lets another process act just before the next file is opened.
type overtakenFS struct {
	vfs.FS
	act func()
}

func (o *overtakenFS) Open(name string) (vfs.File, error) {
	if act := o.act; act != nil {
		o.act = nil
		act()
	}
	return o.FS.Open(name)
}

func TestRead_OfAFileThatIsBeingReplaced(t *testing.T) {
	ctx, disk := t.Context(), newCrashFS(t, 1)
	other := mustCreate(t, bigPackConfig(disk))
	_, ids := twins(t, other, 1, image(1, 6*object.PageBytes))
	fsys := &overtakenFS{FS: disk}
	r := mustOpen(t, smallConfig(fsys), 2)

	succeed(t, disk.Rename(packPath(r, ids[0]), movedPath(r, ids[0], ids[1])))
	fsys.act = func() {
		if _, err := other.Packs.SettleMove(ids[0], ids[1]); err != nil {
			t.Error(err)
		}
	}
	if _, err := r.NewReader(ctx, []string{ids[0].String()}); err != nil {
		t.Errorf("a pack at the end of its compaction: %v", err)
	}

	fsys.act = func() { succeed(t, other.Bury(ctx, manifest.Round{Cluster: "web", Epoch: 1})) }
	wantOutcome(t, r, 1, OutcomeDeleted)
}
