package storage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/imageio/vfs/faultfs"
	"fermata/internal/account"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// probeIn returns a probe of 4 MiB. Unless fsType is empty, the packs are on a new file system.
func probeIn(t *testing.T, fsType, options string) (_ Probe, packs string) {
	dir := t.TempDir()
	packs = filepath.Join(dir, "packs")
	if err := os.Mkdir(packs, 0o700); err != nil {
		t.Fatal(err)
	}
	if fsType != "" {
		mustrun.Need(t, mustrun.Root)
		if err := unix.Mount(fsType, packs, fsType, 0, options); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = unix.Unmount(packs, unix.MNT_DETACH) }) // or TempDir complains
	}
	return Probe{Dir: dir, Node: "n1", Bytes: 4 << 20, Written: func() error { return nil }}, packs
}

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	if names, _ := filepath.Glob(filepath.Join(dir, "*", "*")); len(names) > 0 {
		t.Errorf("left %v", names)
	}
}

func TestProber_RunsAloneAndLeavesNoName(t *testing.T) {
	probe, packs := probeIn(t, "", "")
	leaveFile(t, probe)
	var p Prober
	var second error
	probe.Written = func() error {
		wantEmpty(t, packs)
		second = p.Run(t.Context(), probe, &api.StorageProbe{})
		return nil
	}
	found := &api.StorageProbe{}
	if err := p.Run(t.Context(), probe, found); err != nil || found.WriteUs == 0 || found.ReadUs == 0 {
		t.Errorf("found %v: %v", found, err)
	}
	if fault.ClassOf(second) != fault.Busy {
		t.Errorf("a second probe: %v", second)
	}
	ctx, cancel := context.WithCancel(t.Context())
	probe.Written = func() error { cancel(); return nil }
	found.Reset()
	if err := p.Run(ctx, probe, found); !errors.Is(err, context.Canceled) || found.ReadUs != 0 {
		t.Errorf("cancelled, found %v: %v", found, err)
	}
}

func TestProber_GivesNoTimeWithoutDirectIOOrRoom(t *testing.T) {
	for _, c := range []struct{ fsType, options, want string }{
		{"ramfs", "", "refuses O_DIRECT"}, {"tmpfs", "size=6m", "more than half"},
	} {
		probe, packs := probeIn(t, c.fsType, c.options)
		found := &api.StorageProbe{}
		err := new(Prober).Run(t.Context(), probe, found)
		if err == nil || !strings.Contains(err.Error(), c.want) || found.WriteUs != 0 {
			t.Errorf("%s: found %v: %v", c.fsType, found, err)
		}
		wantEmpty(t, packs)
	}
}

func TestProber_TimesMetadataOnTheFileSystem(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.FUSE)
	files, dir := faultfs.Temp(t)
	probe := Probe{Dir: dir, Node: "n1", Metadata: true}
	if err := os.Mkdir(dir+"/packs", 0o700); err != nil {
		t.Fatal(err)
	}
	leaveFile(t, probe)
	const delay = 5 * time.Millisecond
	var fails atomic.Bool
	files.Rule(func(op faultfs.Op, _ string) (f faultfs.Fault) {
		if op == faultfs.Link && fails.Load() {
			f.Errno = unix.EDQUOT
		} else if op == faultfs.Link {
			over := make(chan struct{})
			time.AfterFunc(delay, func() { close(over) })
			f.Wait = over
		}
		return f
	})
	found := &api.StorageProbe{}
	err := new(Prober).Run(t.Context(), probe, found)
	if m := found.GetMetadata(); err != nil || m.GetLookupNs() == 0 || m.GetCreateNs() == 0 || m.CommitNs < uint64(delay) {
		t.Errorf("found %v: %v", found, err)
	}
	fails.Store(true)
	if err := new(Prober).Run(t.Context(), probe, found); !errors.Is(err, unix.EDQUOT) || found.Metadata != nil {
		t.Errorf("over a quota, found %v: %v", found, err)
	}
	wantEmpty(t, dir+"/packs")
}

func TestProber_UsesTheAccountOfTheRepository(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	probe, packs := probeIn(t, "", "")
	owner := &account.Account{UID: 1234, GID: 1235}
	err := errors.Join(os.Chmod(filepath.Dir(probe.Dir), 0o755), owner.Give(probe.Dir), os.Chown(packs, 1234, 1235))
	if err := errors.Join(err, new(Prober).Run(t.Context(), probe, &api.StorageProbe{})); err != nil {
		t.Fatal(err)
	}
	if err := owner.Do(func() error { _, err := os.ReadDir(filepath.Join(packs, probeDir)); return err }); err != nil {
		t.Error(err)
	}
}

// leaveFile leaves what a probe does whose agent dies.
func leaveFile(t *testing.T, probe Probe) {
	t.Helper()
	err := new(Prober).Run(t.Context(), probe, &api.StorageProbe{})
	if err := errors.Join(err, os.WriteFile(filepath.Join(probe.Dir, "packs", probeDir, "n1"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
}

func TestProber_LeavesNothingThatFailsACheckpoint(t *testing.T) {
	cfg := repository.Config{Dir: t.TempDir()}
	repo, err := repository.Create(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	leaveFile(t, Probe{Dir: cfg.Dir, Node: "n1", Bytes: 2 << 20, Written: func() error { return nil }})
	if err := repo.Refresh(t.Context()); err != nil {
		t.Error(err)
	}
}
