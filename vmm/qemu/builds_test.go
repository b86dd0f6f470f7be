package qemu_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qemu/qemutest"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// TestStrictBuild saves a guest and its disk with a QEMU that has nothing deprecated or optional.
func TestStrictBuild(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	qemutest.Strict().Install(t)
	c := smallConfig(t, "strict")
	c.Disks = []qemu.Disk{overlayDisk(t, 0)}
	m := launch(t, c)
	if err := diskIO(t.Context(), m, "data", "flush"); err == nil {
		t.Fatal("the stand-in has a human monitor")
	}
	arguments, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", m.PID()))
	if err != nil || bytes.Contains(arguments, []byte("\x00-mon\x00")) {
		t.Errorf("arguments %q, %v, want no -mon", arguments, err)
	}
	version := installedVersion(t)
	if version.Less(qmp.Version{Major: 8, Minor: 1}) {
		return // only its human monitor knows the addresses of RAM blocks
	}
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(t.Context()))
	_, err = m.SaveDevices(t.Context())
	must(t, err)
	_, err = s.Open(t.Context())
	must(t, errors.Join(err, s.Close(t.Context())))
}

func installedVersion(t *testing.T) qmp.Version {
	t.Helper()
	info, err := probe.Binary(t.Context(), "", nil)
	must(t, err)
	return info.Version
}

func survivesIOThreads(t *testing.T) bool { return !installedVersion(t).Less(qmp.Version{Major: 10}) }

// TestRHELBuild repeats the tests of snapshots with a QEMU that refuses our filter, and adds those of the
// backup job that replaces it.
func TestRHELBuild(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	qemutest.RHEL().Install(t)
	t.Run("contract", func(t *testing.T) {
		driver := rig(t, qemu.TCG, qemu.SaveXen)
		driver.KeepsReleased = true
		vmmtest.RunDisks(t, driver)
	})
	t.Run("discard", keepsDiscardedParts)
	t.Run("machine", TestSnapshotDisk_Machine)
	t.Run("guest_stopped_by_error", TestSnapshotDisk_GuestStoppedByError)
	t.Run("adopted", TestBorrow_CapturesWholeDisks)
	t.Run("next_handle", TestBorrow_NextHandleCleansUp)
	t.Run("iothread", TestBorrow_IOThread)
	t.Run("zeroed_meanwhile", keepsZeroedParts)
	t.Run("cancelled", noticesACancelledJob)
	t.Run("limit", cancelsTheJobAtItsLimit)
	t.Run("reported_errors", reservesForReportedErrors)
	t.Run("file_system_full", resumesAfterAFullFileSystem)
}

// keepsDiscardedParts discards data after the instant, and other data between two snapshots.
func keepsDiscardedParts(t *testing.T) {
	ctx := t.Context()
	c := smallConfig(t, "discards")
	c.Disks = []qemu.Disk{overlayDisk(t, 0)}
	m := launch(t, c)
	must(t, diskIO(ctx, m, "data", "write -P 7 1M 2M"))
	first, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, errors.Join(first.Fix(ctx), diskIO(ctx, m, "data", "discard 1M 1M")))
	e, err := first.Open(ctx)
	must(t, err)
	got := make([]byte, 1<<20)
	if _, err := first.ReadAt(got, 1<<20); err != nil || bytes.Count(got, []byte{7}) != len(got) || !e.Zero.Empty() {
		t.Errorf("read %d, %v, zeros in %v, want only 7 as before the discard", got[0], err, e.Zero)
	}
	first.Keep()
	must(t, errors.Join(first.Close(ctx), diskIO(ctx, m, "data", "discard 2M 1M")))

	next, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, next.Fix(ctx))
	e, err = next.Open(ctx)
	must(t, errors.Join(err, next.Close(ctx)))
	discarded := extent.Of(extent.Extent{Off: 2 << 20, Len: 1 << 20})
	if !e.Known || !discarded.Subtract(e.Changed).Empty() || !discarded.Subtract(e.Zero).Empty() {
		t.Errorf("extents %+v, want %v as changed and zero", e, discarded)
	}
}

func keepsZeroedParts(t *testing.T) {
	l := newLender(t, "-drive", "if=virtio,discard=unmap,format=raw,file="+sparseImage(t))
	disks, snapshots := l.cut()
	l.do("human-monitor-command", `{"command-line": "qemu-io -d %s \"write -q -z -u 0 64k\""}`, disks[0].Device)
	e, err := snapshots[0].Open(t.Context())
	must(t, err)
	if data := e.Own.Subtract(e.Zero); data.Bytes() != 64<<10 {
		t.Errorf("the snapshot has data in %v, want the first 64 KiB", data)
	}
	must(t, snapshots[0].Close(t.Context()))
}

func noticesACancelledJob(t *testing.T) {
	l := newLender(t, "-drive", "if=virtio,format=raw,file="+sparseImage(t))
	_, snapshots := l.cut()
	_, err := snapshots[0].Open(t.Context())
	must(t, err)
	l.do("job-cancel", `{"id": "fermata-snap1-job"}`)
	if err := snapshots[0].Intact(t.Context()); !errors.Is(err, vmm.ErrSnapshotBroken) {
		t.Errorf("%v, want ErrSnapshotBroken", err)
	}
	must(t, errors.Join(snapshots[0].Close(t.Context()), l.EndFlushes(t.Context())))
	l.wantReturned(true)
}

// snapshotIn prepares a snapshot of the lender's only disk, with a scratch file in dir.
func (l *lender) snapshotIn(dir string, limit int64) (vmm.DiskSnapshot, error) {
	l.t.Helper()
	disks, err := l.Disks().Borrow(l.t.Context())
	must(l.t, err)
	scratch, err := os.CreateTemp(dir, "scratch")
	must(l.t, err)
	defer func() { must(l.t, errors.Join(scratch.Close(), os.Remove(scratch.Name()))) }()
	return l.SnapshotDisk(l.t.Context(), disks[0].Name, scratch, limit)
}

// fullImage returns a raw image of 8 MiB without zeros, which boots writer.
func fullImage(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(path, append(bytes.Clone(writer), bytes.Repeat([]byte{1}, 8<<20-len(writer))...), 0o600))
	return path
}

// cancelsTheJobAtItsLimit fills the scratch file while nobody reads the snapshot.
func cancelsTheJobAtItsLimit(t *testing.T) {
	l := newLender(t, "-S", "-drive", "if=virtio,id=root,format=raw,file="+fullImage(t))
	s, err := l.snapshotIn(t.TempDir(), 1<<20)
	must(t, err)
	must(t, s.Fix(t.Context()))
	l.do("human-monitor-command", `{"command-line": "qemu-io -d /machine/peripheral-anon/device[0]/virtio-backend `+
		`\"write -q 0 4M\""}`)
	waittest.Until(t, budget, "the job to end", func() bool { return l.do("query-block-jobs", "{}") == "[]" })
	_, err = s.Open(t.Context())
	err = errors.Join(err, s.Intact(t.Context()))
	if !errors.Is(err, vmm.ErrSnapshotBroken) || !errors.Is(err, unix.ENOSPC) {
		t.Errorf("%v, want ErrSnapshotBroken and ENOSPC", err)
	}
	must(t, s.Close(t.Context()))
}

func reservesForReportedErrors(t *testing.T) {
	for _, policy := range []string{"werror=report", "werror=report,rerror=stop"} {
		l := newLender(t, "-drive", "if=virtio,"+policy+",format=raw,file="+sparseImage(t))
		if _, err := l.snapshotIn(t.TempDir(), 4<<20); !errors.Is(err, vmm.ErrUnsupported) ||
			!strings.Contains(err.Error(), "werror=enospc") {
			t.Errorf("%s: %v, want ErrUnsupported and a remedy", policy, err)
		}
		s, err := l.snapshotIn(t.TempDir(), 16<<20)
		must(t, err)
		must(t, s.Close(t.Context()))
	}
}

// resumesAfterAFullFileSystem fills the file system of the scratch file while no agent runs.
func resumesAfterAFullFileSystem(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	ctx, small, image := t.Context(), t.TempDir(), fullImage(t)
	must(t, unix.Mount("tmpfs", small, "tmpfs", 0, "size=2m"))
	t.Cleanup(func() { must(t, unix.Unmount(small, unix.MNT_DETACH)) })
	own := filepath.Join(t.TempDir(), "owner")
	f := startForeign(t, "tcg", "-S", "-boot", "c", "-nodefaults", "-machine", machineType,
		"-qmp", "unix:"+own+",server=on,wait=off", "-drive", "if=virtio,format=raw,file="+image)
	l := &lender{Machine: adopt(t, f, "guest"), t: t}
	s, err := l.snapshotIn(small, 4<<20)
	must(t, err)
	must(t, errors.Join(s.Fix(ctx), l.Detach()))
	if err := os.WriteFile(filepath.Join(small, "junk"), make([]byte, 2<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the file system: %v", err)
	}
	l.owner, err = qmp.Dial(ctx, own)
	must(t, err)
	defer func() { must(t, l.owner.Close()) }()
	l.do("cont", "{}")
	waittest.Until(t, budget, "a pause", func() bool { return strings.Contains(l.do("query-status", "{}"), "io-error") })

	next, err := qemu.Attach(ctx, l.State())
	must(t, err)
	defer func() { must(t, next.Detach()) }()
	must(t, next.Disks().Tidy(ctx))
	waittest.Until(t, budget, "the write to succeed", func() bool {
		content, err := os.ReadFile(image)
		return err == nil && bytes.Equal(content[512:1024], writer)
	})
}

// TestBorrow_IOThread takes snapshots while the guest writes to a disk with an iothread. A QEMU that would crash
// is refused.
func TestBorrow_IOThread(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	image := fullImage(t)
	f := startForeign(t, "tcg", "-boot", "c", "-nodefaults", "-machine", machineType, "-object", "iothread,id=t",
		"-drive", "if=none,id=d,format=raw,file="+image, "-device", "virtio-blk-pci,iothread=t,drive=d")
	if !survivesIOThreads(t) {
		if _, err := qemu.Adopt(t.Context(), "guest", f.socket, t.TempDir()); !errors.Is(err, vmm.ErrUnsavable) {
			t.Errorf("%v, want ErrUnsavable", err)
		}
		return
	}
	l := &lender{Machine: adopt(t, f, "guest"), t: t}
	waittest.Until(t, budget, "the guest to write", func() bool {
		content, err := os.ReadFile(image)
		return err == nil && bytes.Equal(content[512:1024], writer)
	})
	for range 20 {
		_, snapshots := l.cut()
		_, err := snapshots[0].Open(t.Context())
		must(t, errors.Join(err, snapshots[0].Intact(t.Context()), snapshots[0].Close(t.Context())))
		must(t, l.EndFlushes(t.Context()))
	}
	wantStatus(t, l.Machine, vmm.StatusRunning)
}

func TestBorrow_ManyDisks(t *testing.T) {
	args := []string{"-device", "virtio-scsi-pci"}
	for i := range 21 { // each needs five connections
		args = append(args, "-blockdev", fmt.Sprintf("null-co,read-zeroes=on,size=1048576,node-name=n%d", i),
			"-device", fmt.Sprintf("scsi-hd,drive=n%d", i))
	}
	l := newLender(t, args...)
	ctx, cancel := context.WithTimeout(t.Context(), budget)
	defer cancel()
	_, snapshots := l.cut()
	for _, s := range snapshots {
		_, err := s.Open(ctx)
		must(t, err)
	}
	for _, s := range snapshots {
		must(t, s.Close(ctx))
	}
}

func TestSaveDevices_RefusesACardThatCannotBeRestored(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	f := startForeign(t, "tcg", "-S", "-nodefaults", "-machine", "microvm,pcie=on", "-device", "virtio-net-device")
	_, err := adopt(t, f, "guest").SaveDevices(t.Context())
	if !errors.Is(err, vmm.ErrUnsavable) || !strings.Contains(err.Error(), "virtio-net-pci") {
		t.Errorf("%v, want ErrUnsavable and a remedy", err)
	}
}
