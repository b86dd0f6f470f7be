package cache_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/protocol/fault"
)

func silent(string, int64, int64) {}

// in runs a script in the cache, and returns its output.
func (r *rig) in(script string) string {
	r.t.Helper()
	out, err := exec.CommandContext(r.t.Context(), "sh", "-ec", `cd "$0"; `+script, string(r.Cache)).CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func opened(t *testing.T, name string) source.Image {
	image, err := source.Open(t.Context(), name, nil)
	must(t, err)
	t.Cleanup(func() { must(t, image.Close()) })
	return image
}

func TestRefill_BringsBackTheSameBytes(t *testing.T) {
	r, name := newRig(t), layout(t)
	e, err := r.try(t.Context(), name, nil)
	must(t, err)
	description, err := e.Description()
	must(t, err)
	const sums = "sha256sum [0-9a-f]*/root [0-9a-f]*/image.json"
	want := r.in(sums)
	for purge, keeps := range map[string]bool{
		"rm -f */image.json": true, "rm -f */root": false, "rm -rf [0-9a-f]*": false, `rm -rf "${0%/*}"`: false,
		"for f in [0-9a-f]*/root; do ln -sf /gone $f; done":                                false,
		"for d in [0-9a-f]*; do rm -rf $d; ln -s /gone $d; done":                           false,
		"for f in [0-9a-f]*/root; do chmod u+w $f; printf x | dd conv=notrunc of=$f; done": false,
	} {
		r.in(purge)
		c, err := cache.Holding(e.Path)
		must(t, err)
		if whole, err := c.Whole(t.Context(), e.Path, description, silent); whole != keeps || err != nil {
			t.Fatalf("after %s, it is whole: %t, %v", purge, whole, err)
		}
		must(t, c.Refill(t.Context(), e.Path, description, opened(t, name), silent, nil))
		if again, _ := r.get(name); r.in(sums) != want || again != e.Path || r.conversions.Load() != 1 {
			t.Errorf("after %s: %s in %s after %d conversions", purge, r.in(sums), again, r.conversions.Load())
		}
	}
}

func TestRefill_ChangesNothingForOtherBytes(t *testing.T) {
	r, other := newRig(t), imagetest.NewLayout(t)
	other.Add("a", imagetest.Layer("solve=other"))
	path, _ := r.get(layout(t))
	must(t, os.Remove(path))
	before := r.in("ls -R")
	err := r.Refill(t.Context(), path, nil, opened(t, other.Dir), silent, nil)
	if fault.ClassOf(err) != fault.Mismatch || r.in("ls -R") != before || len(r.unfinished()) > 0 {
		t.Errorf("%v, and the cache has %s", err, r.in("ls -AR"))
	}
}

// twoEditions gives other bytes in the first edition. With old, it gives those in any case.
type twoEditions struct {
	source.Image
	old bool
}

func (i twoEditions) Write(ctx context.Context, to rootfs.Target, p source.Progress) (source.Root, error) {
	if i.old || to.Edition == rootfs.First {
		return otherConverter{i.Image}.Write(ctx, to, p)
	}
	return i.Image.Write(ctx, to, p)
}

func TestRefill_GivesTheFirstEditionOnlyToItsGuests(t *testing.T) {
	r, name := newRig(t), layout(t)
	old, err := r.Get(t.Context(), twoEditions{opened(t, name), true}, silent, nil)
	must(t, err)
	r.in("rm -rf ./*")
	must(t, r.Refill(t.Context(), old.Path, nil, twoEditions{opened(t, name), false}, silent, nil))
	if _, err := os.Stat(old.Path); err != nil {
		t.Error(err)
	}
	if path, _ := r.get(name); path == old.Path {
		t.Error("a new guest gets the first edition")
	}
}

func TestBoot_RenewsOnlyItsOwnPair(t *testing.T) {
	r := newRig(t)
	content := func(kernel, initrd string) cache.BootContent {
		return cache.BootContent{Kernel: []byte(kernel), Initrd: []byte(initrd)}
	}
	a, errA := r.PutBoot(content("k1", "a1"))
	b, errB := r.PutBoot(content("k1", "b1"))
	must(t, errors.Join(errA, errB))
	want := func(boot cache.Boot, files string) {
		t.Helper()
		whole, err := boot.Whole()
		if err != nil || whole != (files != "") || whole && r.in("cat "+boot.Kernel+" "+boot.Initrd) != files {
			t.Errorf("it is whole: %t, %v; want %q", whole, err, files)
		}
	}
	r.in("rm -f kernel-*")
	must(t, r.RefillBoot(a, content("k2", "a2")))
	want(a, "k2a2")
	want(b, "")

	r.in("for f in initrd-*; do chmod u+w $f; printf xx >$f; done") // of the right size
	want(a, "")
	_, err := r.PutBoot(content("k1", "a1"))
	must(t, err)
	want(a, "k1a1")

	// These are the paths of an older release.
	a.Kernel, errA = filepath.EvalSymlinks(a.Kernel)
	a.Initrd, errB = filepath.EvalSymlinks(a.Initrd)
	r.in("rm -f ./*")
	if errors.Join(errA, errB) != nil || r.Had(a, content("k2", "a1")) || r.RefillBoot(a, content("k2", "a1")) == nil {
		t.Errorf("%s takes other bytes", a.Kernel)
	}
	must(t, r.RefillBoot(a, content("k1", "a1")))
	want(a, "k1a1")
}
