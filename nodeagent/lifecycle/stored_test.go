package lifecycle

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

// TestStoredBase_IsCached follows a base image from the first guest that needs it to its removal.
func TestStoredBase_IsCached(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	content := bytes.Repeat([]byte("base"), 100_001)
	r := newDiskRig(t, content)
	k, whole := r.keeper, extent.Extent{Len: int64(len(content))}
	b, _ := r.store(map[string]repository.Source{storage.KindDiskBase: repository.SectionOf(bytes.NewReader(content), 0, whole.Len, extent.Of(whole))})
	b.guest.Spec.Disks = []*api.DiskSpec{
		{Name: "root", Image: "os", ImageContent: b.image.Objects[0]},
		{Name: "same", Image: "os", ImageContent: b.image.Objects[0], ReadOnly: true},
	}
	b.image = nil
	req := &api.CreateGuestsRequest{Guests: []*api.GuestSpec{b.guest.Spec}}
	wantToRead := func(when string, want int) {
		t.Helper()
		if images, err := k.toRead(req, &space{state: &fileSystem{}}); err != nil || len(images[0].Objects) != want {
			t.Fatalf("%s: %v must be read (%v), want %d objects", when, images, err, want)
		}
	}
	wantToRead("at first", 1)
	for _, name := range []string{"g1", "g2"} {
		b.guest.Dir = k.Host.Dir("c", name)
		if err := freshDirectories(b.guest.Dir); err != nil {
			t.Fatal(err)
		}
		disks, err := b.placeDisks(t.Context())
		if k.Files.CloseDisks(disks); err != nil {
			t.Fatal(err)
		}
		for _, d := range disks {
			if out, err := exec.Command("qemu-img", "compare", "-f", string(d.Format), d.Path, r.spec.Path).CombinedOutput(); err != nil {
				t.Errorf("disk %s of %s: %v: %s", d.Name, name, err, out)
			}
		}
		b.reader = nil // the second guest must not need the repository
	}
	k.Bases.Evict(0, nil)
	wantToRead("while guests use it", 0)
	if err := os.RemoveAll(k.Host.GuestsDir()); err != nil {
		t.Fatal(err)
	}
	k.Bases.Evict(time.Hour, nil)
	k.Bases.Evict(0, storedBases(req))
	wantToRead("while it is recent or wanted", 0)
	spare, _ := k.Bases.Spare(nil)
	if freed, err := k.Bases.Evict(0, nil); err != nil || freed != spare || freed < whole.Len {
		t.Errorf("freed %d bytes (%v) after a promise of %d, want at least %d", freed, err, spare, whole.Len)
	}
	wantToRead("after its removal", 1)
}

func TestBuilder_WhatIsLazy(t *testing.T) {
	for _, c := range []struct {
		loading       api.DiskLoading
		bytes         int64
		base, overlay bool
	}{
		{api.DiskLoading_DISK_LOADING_AUTO, lazyFrom - 1, false, false},
		{api.DiskLoading_DISK_LOADING_AUTO, lazyFrom, true, false},
		{api.DiskLoading_DISK_LOADING_LAZY, 0, false, false},
		{api.DiskLoading_DISK_LOADING_LAZY, 1, true, true},
		{api.DiskLoading_DISK_LOADING_EAGER, lazyFrom, false, false},
	} {
		b := builder{loading: c.loading}
		if base, overlay := b.isLazyBase(c.bytes), b.isLazy(c.bytes); base != c.base || overlay != c.overlay {
			t.Errorf("%s, %d bytes: base %v, overlay %v; want %v, %v", c.loading, c.bytes, base, overlay, c.base, c.overlay)
		}
	}
}
