package cache_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/apptainer/sif/v2/pkg/sif"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/protocol/fault"
)

var must = imagetest.Must

// rig is a cache that counts conversions.
type rig struct {
	cache.Cache
	t           *testing.T
	conversions atomic.Int32
	before      func() // is called at each
}

func newRig(t *testing.T) *rig {
	c, err := cache.Open(t.TempDir(), cache.NoAncestor)
	must(t, err)
	return &rig{Cache: c, t: t, before: func() {}}
}

type counted struct {
	source.Image
	*rig
}

func (c counted) Write(ctx context.Context, to rootfs.Target, p source.Progress) (source.Root, error) {
	c.conversions.Add(1)
	c.before()
	return c.Image.Write(ctx, to, p)
}

func (r *rig) try(ctx context.Context, name string, waits func()) (cache.Entry, error) {
	image, err := source.Open(ctx, name, func(string) string { return "" })
	if err != nil {
		return cache.Entry{}, err
	}
	e, err := r.Get(ctx, counted{image, r}, func(string, int64, int64) {}, waits)
	return e, errors.Join(err, image.Close())
}

// get returns the path and the content of a file system.
func (r *rig) get(name string) (path, content string) {
	r.t.Helper()
	e, err := r.try(r.t.Context(), name, func() {})
	must(r.t, err)
	data, err := os.ReadFile(e.Path)
	must(r.t, err)
	return e.Path, string(data)
}

func (r *rig) unfinished() []string {
	names, err := filepath.Glob(filepath.Join(string(r.Cache), ".new-*"))
	must(r.t, err)
	return names
}

func layout(t *testing.T) string {
	l := imagetest.NewLayout(t)
	l.Add("a", imagetest.Layer("solve=program"))
	return l.Dir
}

func TestGet_ConvertsOnceForAHundredTasks(t *testing.T) {
	r, image, paths := newRig(t), layout(t), make([]string, 100)
	var waiting, tasks sync.WaitGroup
	waiting.Add(len(paths) - 1)
	r.before = sync.OnceFunc(waiting.Wait)
	for i := range paths {
		tasks.Go(func() {
			e, err := r.try(t.Context(), image, waiting.Done)
			if paths[i] = e.Path; err != nil {
				t.Error(err)
			}
		})
	}
	if tasks.Wait(); r.conversions.Load() != 1 || len(slices.Compact(paths)) != 1 {
		t.Errorf("%d conversions, to %q", r.conversions.Load(), slices.Compact(paths))
	}
}

// On some file systems, the lock of one node is none for another.
func TestGet_KeepsTheFileOfWhoeverWasFirst(t *testing.T) {
	r, image := newRig(t), layout(t)
	var first os.FileInfo
	r.before = func() {
		other := &rig{Cache: cache.Cache(t.TempDir()), t: t, before: func() {}}
		path, _ := other.get(image)
		entry := filepath.Dir(path)
		must(t, os.Rename(entry, filepath.Join(string(r.Cache), filepath.Base(entry))))
		first, _ = os.Stat(filepath.Join(string(r.Cache), filepath.Base(entry), "root"))
	}
	path, _ := r.get(image)
	if now, err := os.Stat(path); err != nil || !os.SameFile(first, now) || len(r.unfinished()) > 0 {
		t.Errorf("the file was replaced, or %q is left; %v", r.unfinished(), err)
	}
}

// fullQuota fails to be converted, after a node with locks of its own has converted it.
type fullQuota struct {
	source.Image
	other func()
}

func (f fullQuota) Write(context.Context, rootfs.Target, source.Progress) (source.Root, error) {
	f.other()
	return source.Root{}, syscall.EDQUOT
}

func TestGet_UsesTheEntryThatHasFilledTheQuota(t *testing.T) {
	r, name := newRig(t), layout(t)
	image, err := source.Open(t.Context(), name, nil)
	must(t, err)
	defer func() { must(t, image.Close()) }()
	var want string
	e, err := r.Get(t.Context(), fullQuota{image, func() {
		must(t, os.Remove(filepath.Join(string(r.Cache), ".lock-"+image.Identity())))
		want, _ = r.get(name)
	}}, func(string, int64, int64) {}, nil)
	if err != nil || e.Path != want {
		t.Errorf("%q, %v; want %s", e.Path, err, want)
	}
}

func TestGet_KeepsASIFThatIsRebuilt(t *testing.T) {
	r, image := newRig(t), filepath.Join(t.TempDir(), "solver.sif")
	imagetest.WriteSIF(t, image, sif.FsSquash, "amd64", "first")
	first, content := r.get(image)
	if again, _ := r.get(image); again != first || r.conversions.Load() != 1 {
		t.Errorf("%s and %s, after %d conversions", first, again, r.conversions.Load())
	}
	imagetest.WriteSIF(t, image, sif.FsSquash, "amd64", "other")
	second, rebuilt := r.get(image)
	if kept, err := os.ReadFile(first); second == first || !strings.Contains(rebuilt, "other") || string(kept) != content {
		t.Errorf("%s has %.60q, and %s has %.60q; %v", first, kept, second, rebuilt, err)
	}
	imagetest.WriteSIF(t, image, sif.FsSquash, "amd64", "first")
	if third, _ := r.get(image); third != first {
		t.Errorf("the same content is in %s and %s", first, third)
	}
}

func TestGet_ReplacesWhatWasPurged(t *testing.T) {
	r, image := newRig(t), layout(t)
	path, content := r.get(image)
	for _, purged := range []string{path, filepath.Join(filepath.Dir(path), "image.json"), filepath.Dir(path)} {
		must(t, os.RemoveAll(purged))
		if again, same := r.get(image); again != path || same != content {
			t.Errorf("without %s, it is %s and has other bytes: %t", purged, again, same != content)
		}
	}
	must(t, errors.Join(os.Chmod(path, 0o600), os.Truncate(path, 100)))
	if _, err := r.try(t.Context(), image, nil); fault.ClassOf(err) != fault.Corrupt {
		t.Errorf("a truncated file: %v", err)
	}
}

type otherConverter struct{ source.Image }

func (o otherConverter) Write(ctx context.Context, to rootfs.Target, p source.Progress) (source.Root, error) {
	root, err := o.Image.Write(ctx, to, p)
	_, spoilt := to.Image.WriteAt([]byte{1}, 0)
	return root, errors.Join(err, spoilt)
}

func TestGet_GivesNoPathOtherBytes(t *testing.T) {
	r, name := newRig(t), layout(t)
	path, _ := r.get(name)
	image, err := source.Open(t.Context(), name, nil)
	must(t, errors.Join(err, os.Remove(path)))
	e, err := r.Get(t.Context(), otherConverter{image}, func(string, int64, int64) {}, nil)
	if must(t, errors.Join(err, image.Close())); e.Path == path {
		t.Errorf("%s has other bytes than before", path)
	}
}

func TestGet_LeavesNothingUnfinished(t *testing.T) {
	r, image := newRig(t), layout(t)
	ctx, interrupt := context.WithCancel(t.Context())
	var killed string
	r.before = func() { killed = r.unfinished()[0]; interrupt() }
	if _, err := r.try(ctx, image, nil); !errors.Is(err, context.Canceled) || len(r.unfinished()) > 0 {
		t.Fatalf("%v, and %q is left", err, r.unfinished())
	}
	old, busy := filepath.Join(string(r.Cache), ".new-old"), filepath.Join(string(r.Cache), ".new-on-another-node")
	must(t, errors.Join(os.Mkdir(killed, 0o700), os.Mkdir(old, 0o700), os.Mkdir(busy, 0o700),
		os.Chtimes(old, time.Time{}, time.Now().AddDate(0, 0, -3))))
	r.before = func() {}
	if r.get(image); !slices.Equal(r.unfinished(), []string{busy}) {
		t.Errorf("%q are left", r.unfinished())
	}
	must(t, os.Chtimes(busy, time.Time{}, time.Now().AddDate(0, 0, -3)))
	if r.get(image); len(r.unfinished()) > 0 {
		t.Errorf("%q are left by a call that converts nothing", r.unfinished())
	}
}
