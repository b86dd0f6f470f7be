package repository_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/imageio/baseimage"
	"fermata/imageio/catalog"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/seal"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

func noiseSource(seed uint64, size int) repository.Source {
	var data extent.Set
	data.Add(extent.Extent{Len: int64(size)})
	return repository.SectionOf(bytes.NewReader(noise(seed, size)), 0, int64(size), data)
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func onDisk(t *testing.T, seed uint64) repository.Config {
	cfg := crashConfig(t, nil, seed)
	cfg.Dir = filepath.Join(t.TempDir(), "r")
	return cfg
}

func renewAll(ctx context.Context, r *repository.Repository) error {
	_, err := scrub.Renew(ctx, r, scrub.RenewOptions{Before: time.Now()})
	return err
}

func TestRenew_OutlivesAPurge(t *testing.T) {
	const day = 24 * time.Hour
	ctx, cfg := t.Context(), onDisk(t, 1)
	r := mustCreate(t, cfg)
	mustCheckpoint(t, r, 1, guestImages(1))
	mustCheckpoint(t, r, 2, guestImages(2))
	pruned, err := planAndPrune(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
	if err != nil || pruned.Compacted == 0 {
		t.Fatalf("%+v, %v", pruned, err)
	}
	_, err = baseimage.Add(ctx, r, "os", noiseSource(1, 9*object.PageBytes), baseimage.AddOptions{})
	must(t, err, r.Own(ctx, "site", ""), r.KeepReserve(ctx), r.MarkBases("web", []uint64{2}),
		r.Abort(ctx, "web", 7, ""), r.Abort(ctx, "web", 8, ""), r.Abort(ctx, "job", 1, ""))
	_, err = prune.Sweep(ctx, r) // it removes the image's claim
	must(t, err)
	old := map[string]os.FileInfo{}
	for _, path := range allFiles(t, vfs.OS{}, cfg.Dir) {
		must(t, os.Chtimes(path, time.Time{}, time.Now().Add(-20*day)))
		f, err := os.Open(path) // it keeps its number from being used again
		must(t, err)
		defer func() { _ = f.Close() }()
		old[path], _ = f.Stat()
	}

	opt := scrub.RenewOptions{Before: time.Now().Add(-10 * day), Passing: func(name string) bool { return name == "job" }}
	_, err = scrub.Renew(ctx, r, opt)
	must(t, err)
	var purged []string
	for path, before := range old {
		if now, err := os.Stat(path); err == nil && os.SameFile(before, now) {
			must(t, os.Remove(path))
			purged = append(purged, filepath.Base(filepath.Dir(path))+strings.TrimLeft(filepath.Base(path), "0"))
		}
	}
	slices.Sort(purged)
	if want := []string{"job1.outcome", "web7.outcome"}; !slices.Equal(purged, want) {
		t.Errorf("the purge takes %v, want %v", purged, want)
	}
	for _, r := range []*repository.Repository{r, mustOpen(t, cfg, 1)} {
		wantRestore(t, r, 2, guestImages(2))
		report, err := scrub.Check(ctx, r, scrub.CheckOptions{ReadData: true})
		if err != nil || report.Images != 1 || len(report.Damage) > 0 {
			t.Errorf("%+v, %v", report, err)
		}
	}
	if swept, err := prune.Sweep(ctx, r); err != nil || len(swept.InFlight) > 0 {
		t.Errorf("%+v, %v", swept, err)
	}
	if again, err := scrub.Renew(ctx, r, opt); err != nil || again != (scrub.RenewReport{}) {
		t.Errorf("young files are renewed: %+v, %v", again, err)
	}
}

// compactedOnDisk returns a repository in which the packs of the second checkpoint have moved, and the files that say
// so. With unfinished, these still have their bytes.
func compactedOnDisk(t *testing.T, unfinished bool) (_ *repository.Repository, moved []string) {
	cfg := onDisk(t, 0)
	r := mustCreate(t, cfg)
	mustCheckpoint(t, r, 1, guestImages(1))
	mustCheckpoint(t, r, 2, guestImages(2))
	cfg.FS = vfs.Around(vfs.OS{}, func(name string, call func() error) error {
		if unfinished && strings.Contains(name, ".pack.empty.") {
			return syscall.ENOSPC
		}
		return call()
	})
	lastOnly := prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1}
	_, _ = planAndPrune(t.Context(), mustOpen(t, cfg, 1), lastOnly) // what it has left is checked below
	moved, err := filepath.Glob(filepath.Join(cfg.Dir, "packs/*/*.moved.*"))
	if must(t, err); len(moved) == 0 {
		t.Fatal("no pack has moved")
	}
	return r, moved
}

func TestRenew_CompletesAMove(t *testing.T) {
	r, _ := compactedOnDisk(t, true)
	long := time.Now().Add(-time.Hour)
	for _, path := range allFiles(t, vfs.OS{}, r.Config().Dir) {
		must(t, os.Chtimes(path, long, long))
	}
	_, err := scrub.Renew(t.Context(), r, scrub.RenewOptions{Before: long.Add(time.Minute)})
	must(t, err)
	for _, path := range allFiles(t, vfs.OS{}, r.Config().Dir) {
		if info, err := os.Stat(path); err == nil && info.ModTime().Equal(long) {
			must(t, os.Remove(path))
		}
	}
	wantRestore(t, r, 2, guestImages(2))
}

func TestRepair_FindsThePackOfALostMove(t *testing.T) {
	r, moved := compactedOnDisk(t, false)
	for _, path := range moved {
		must(t, os.Remove(path))
	}
	_, err := prune.Sweep(t.Context(), r)
	must(t, err)
	report, err := scrub.Repair(t.Context(), r, nil)
	if must(t, err); len(report.Found.Damage) == 0 || len(report.Left.Damage) > 0 {
		t.Errorf("%+v", report)
	}
	wantRestore(t, r, 2, guestImages(2))
}

// besideEachCall runs work again and again. Each time, another process does something before another one of its calls.
func besideEachCall(t *testing.T, seed uint64, prepare, work, beside, check func(*repository.Repository)) {
	for at, reached := 0, true; reached && !t.Failed(); at++ {
		fsys := newCrashFS(t, 1)
		other := mustCreate(t, crashConfig(t, fsys, seed))
		prepare(other)
		calls, armed := 0, false
		cfg := crashConfig(t, vfs.Around(fsys, func(name string, call func() error) error {
			if armed && len(filepath.Base(name)) > 2 { // not the 256 directories of packs
				if calls++; calls == at+1 {
					beside(other)
				}
			}
			return call()
		}), seed)
		r := mustOpen(t, cfg, 1)
		armed = true
		if work(r); calls > at {
			check(other)
		}
		if reached = calls > at; t.Failed() {
			t.Logf("before call %d", at)
		}
	}
}

func onePack(seed uint64) map[string][]byte { return map[string][]byte{"a": noise(seed, 100)} }

func TestRenew_BringsNothingBack(t *testing.T) {
	ctx := t.Context()
	besideEachCall(t, 0,
		func(r *repository.Repository) { mustCheckpoint(t, r, 1, onePack(1)) },
		func(r *repository.Repository) { must(t, renewAll(ctx, r)) },
		func(r *repository.Repository) { // without a sweep, which would remove the renewal's files
			must(t, r.Bury(ctx, manifest.Round{Cluster: "web", Epoch: 1}))
		},
		func(r *repository.Repository) {
			wantOutcome(t, r, 1, repository.OutcomeDeleted)
			_, err := prune.Sweep(ctx, r)
			must(t, err)
			wantOnlyLiveFiles(t, r, r.Config().FS)
		})
}

func TestRenew_GivesNoMovedPackItsNameBack(t *testing.T) {
	ctx, two := t.Context(), map[string][]byte{"a": noise(1, 100), "b": noise(2, 100)}
	moves := 0
	besideEachCall(t, 0,
		func(r *repository.Repository) {
			mustCheckpoint(t, r, 1, two)
			mustCheckpoint(t, r, 2, onePack(1))
			must(t, r.Bury(ctx, manifest.Round{Cluster: "web", Epoch: 1}))
		},
		func(r *repository.Repository) { must(t, renewAll(ctx, r)) },
		func(r *repository.Repository) {
			report, err := planAndPrune(ctx, r, prune.Options{CompactBelow: 1})
			must(t, err)
			moves += report.Compacted
		},
		func(r *repository.Repository) {
			_, err := prune.Sweep(ctx, r)
			must(t, err)
			wantRestore(t, r, 2, onePack(1))
			wantOnlyLiveFiles(t, r, r.Config().FS)
		})
	if moves == 0 {
		t.Error("nothing was compacted")
	}
}

func TestRenew_BringsNoKeyBack(t *testing.T) {
	key, err := seal.NewKey(rand.Reader)
	must(t, err)
	besideEachCall(t, 1,
		func(r *repository.Repository) { must(t, r.AddKey(key)) },
		func(r *repository.Repository) { must(t, renewAll(t.Context(), r)) },
		func(r *repository.Repository) { must(t, r.RemoveKey(key.ID())) },
		func(r *repository.Repository) {
			if keys, err := r.Keys(); err != nil || len(keys) != 1 {
				t.Errorf("keys %v, %v", keys, err)
			}
		})
}

func TestRenew_CrashAnywhere(t *testing.T) {
	crashCase(t, func(r *repository.Repository) { mustCheckpoint(t, r, 1, onePack(1)) }, renewAll,
		func(t *testing.T, r *repository.Repository, _ *crashfs.FS, _ bool) {
			wantRestore(t, r, 1, onePack(1))
			must(t, renewAll(t.Context(), r))
			if _, err := prune.Delete(t.Context(), r, "web", 1); err != nil {
				t.Fatal(err)
			}
			if files, err := r.Packs.List(t.Context()); err != nil || len(files) > 0 {
				t.Errorf("left behind: %v, %v", files, err)
			}
		})
}

func TestRenew_LeavesADamagedPackAndGoesOn(t *testing.T) {
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, distinct(1))
	packs := allFiles(t, fsys, packsDir(r))
	must(t, fsys.FlipByte(packs[0], 500, 1),
		r.RecordDamage(t.Context(), manifest.Round{Cluster: "web", Epoch: 1}, []catalog.Damage{{Object: "x"}}, true))
	report, err := scrub.Renew(t.Context(), r, scrub.RenewOptions{Before: time.Now()})
	if !errors.Is(err, repository.ErrCorrupt) || report.Packs != len(packs)-1 || len(packs) < 2 {
		t.Errorf("%+v, %v; want all of %d packs but one", report, err, len(packs))
	}
	if log := fsys.Log(); strings.Count(log, "-> 00000000000000000001.damage") != 2 {
		t.Errorf("the damage record was not renewed:\n%s", log)
	}
}

// staleHandles is a client of NFS 3: a file cannot be read any more once another client has replaced it.
type staleHandles struct {
	vfs.OS
	beforeRead func(name string)
}

type handle struct {
	vfs.File
	of   staleHandles
	name string
	was  os.FileInfo
}

func (s staleHandles) Open(name string) (vfs.File, error) {
	f, err := s.OS.Open(name)
	if err != nil {
		return nil, err
	}
	was, _ := os.Stat(name)
	return handle{f, s, name, was}, nil
}

func (h handle) ReadAt(p []byte, off int64) (int, error) {
	h.of.beforeRead(h.name)
	if is, err := os.Stat(h.name); err != nil || !os.SameFile(h.was, is) {
		return 0, syscall.ESTALE
	}
	return h.File.ReadAt(p, off)
}

func TestRenew_BesideARestartOnNFS(t *testing.T) {
	for _, suffix := range []string{".outcome", ".pack"} {
		cfg := onDisk(t, 0)
		other := mustCreate(t, cfg)
		mustCheckpoint(t, other, 1, onePack(1))
		var once sync.Once
		cfg.Patience, cfg.FS = 100*time.Millisecond, staleHandles{beforeRead: func(name string) {
			if strings.HasSuffix(name, suffix) {
				once.Do(func() {
					if err := renewAll(t.Context(), other); err != nil {
						t.Error(err)
					}
				})
			}
		}}
		wantRestore(t, mustOpen(t, cfg, 1), 1, onePack(1))
	}
}

// A renewal may stall before it writes its copy of a manifest, and go on while a sweep completes the bare tombstone.
func TestRenew_ThatStallsBringsNothingBackThroughASweep(t *testing.T) {
	ctx, fsys := t.Context(), newCrashFS(t, 1)
	other := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, other, 1, onePack(1))
	isTemp := func(name string) bool { return strings.Contains(name, "/web/.00000000000000000001.") }
	isPending := func(name string) bool { return isTemp(name) && strings.Contains(name, "1.000000000000000") }
	stalled, goOn, done := make(chan bool), make(chan bool), make(chan error)
	stall := func() { stalled <- true; <-goOn }
	beforeCopy, afterCopy := sync.OnceFunc(stall), sync.OnceFunc(stall)
	renewer := mustOpen(t, smallConfig(vfs.Around(fsys, func(name string, call func() error) error {
		if isPending(name) {
			defer afterCopy()
		} else if isTemp(name) {
			beforeCopy()
		}
		return call()
	})), 1)
	go func() { done <- renewAll(ctx, renewer) }()
	<-stalled
	exceedQuota(fsys, noBytes)
	must(t, other.Bury(ctx, manifest.Round{Cluster: "web", Epoch: 1}))
	fsys.Inject(nil)
	letCopy := sync.OnceFunc(func() { goOn <- true; <-stalled })
	_, err := prune.Sweep(ctx, mustOpen(t, smallConfig(vfs.Around(fsys, func(name string, call func() error) error {
		if isPending(name) {
			defer letCopy()
		}
		return call()
	})), 2))
	close(goOn)
	must(t, err, <-done)
	wantOutcome(t, other, 1, repository.OutcomeDeleted)
}

func TestRebuildRecord_KeepsTheIdentity(t *testing.T) {
	for seed := range uint64(2) {
		ctx, fsys := t.Context(), newCrashFS(t, 1)
		cfg := crashConfig(t, fsys, seed)
		r := mustCreate(t, cfg)
		mustCheckpoint(t, r, 1, guestImages(1))
		must(t, fsys.Remove(r.RecordPath()))
		_, openErr := repository.Open(ctx, cfg)
		_, createErr := repository.Create(ctx, cfg)
		_, askErr := r.Outcome(ctx, "web", 2)
		for i, err := range []error{openErr, createErr, askErr, r.CheckPresent()} {
			if !errors.Is(err, repository.ErrRecordLost) || !strings.Contains(err.Error(), "fermata repo repair") {
				t.Errorf("error %d: %v", i, err)
			}
		}
		if _, err := repository.RebuildRecord(ctx, crashConfig(t, fsys, 1-seed)); err == nil {
			t.Error("it was rebuilt with the wrong kind of key")
		}
		for _, want := range []bool{true, false, true} {
			if rebuilt, err := repository.RebuildRecord(ctx, cfg); rebuilt != want || err != nil {
				t.Fatalf("rebuilt: %t, %v; want %t", rebuilt, err, want)
			}
			if must(t, r.CheckPresent()); !want {
				must(t, fsys.FlipByte(r.RecordPath(), 30, 1))
			}
		}
		wantRestore(t, mustOpen(t, cfg, 1), 1, guestImages(1))
	}
}

// The directory has had two repositories, and the packs of the first have been written anew.
func TestRebuildRecord_PrefersTheLaterIdentity(t *testing.T) {
	cfg := smallConfig(vfs.OS{})
	cfg.Dir, cfg.Random = t.TempDir(), nil
	first := mustCreate(t, cfg)
	old, err := write(t.Context(), first, 1, onePack(1))
	must(t, err, os.Remove(first.RecordPath()))
	second := mustCreate(t, cfg)
	mustCheckpoint(t, second, 2, onePack(2))
	must(t, os.Chtimes(packPath(first, packIDs(t, old)[0]), time.Time{}, time.Now().Add(time.Hour)))
	must(t, os.Remove(second.RecordPath()))
	_, err = repository.RebuildRecord(t.Context(), cfg)
	must(t, err, second.CheckPresent())
}

func TestRebuildRecord_MakesNoEncryptedRepositoryPlain(t *testing.T) {
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, crashConfig(t, fsys, 1))
	mustCheckpoint(t, r, 1, onePack(1))
	must(t, fsys.Remove(r.RecordPath()), fsys.Remove(allFiles(t, fsys, testDir+"/keys")[0]))
	for seed := range uint64(2) {
		_, err := repository.RebuildRecord(t.Context(), crashConfig(t, fsys, seed))
		if err == nil || !strings.Contains(err.Error(), "from a backup") {
			t.Errorf("got %v", err)
		}
	}
}

// A renewal may stall before its last rename, and go on at any step of a removal.
func TestRenew_ThatStallsUndoesNoRemoval(t *testing.T) {
	key, err := seal.NewKey(rand.Reader)
	must(t, err)
	var copies map[string]string
	besideEachCall(t, 1,
		func(r *repository.Repository) {
			mustCheckpoint(t, r, 1, onePack(1))
			must(t, r.AddKey(key))
			keyFile, dir := testDir+"/keys/"+r.ID()+"."+key.ID()+".key", testDir+"/clusters/web/"
			copies = map[string]string{
				keyFile + ".0123456789abcdef.tmp":                  keyFile,
				dir + ".00000000000000000001.0000000000000000.tmp": dir + "00000000000000000001.outcome",
			}
			for temp, path := range copies {
				data, err := vfs.ReadFile(r.Config().FS, path, 1<<20)
				must(t, err, vfs.WriteFile(r.Config().FS, temp, data))
			}
		},
		func(r *repository.Repository) {
			must(t, r.RemoveKey(key.ID()), r.Bury(t.Context(), manifest.Round{Cluster: "web", Epoch: 1}))
		},
		func(r *repository.Repository) {
			for temp, path := range copies {
				_ = r.Config().FS.Rename(temp, path) // it may have been removed
			}
		},
		func(r *repository.Repository) {
			wantOutcome(t, r, 1, repository.OutcomeDeleted)
			if keys, err := r.Keys(); err != nil || len(keys) != 1 {
				t.Errorf("keys %v, %v", keys, err)
			}
		})
}
