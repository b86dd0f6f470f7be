package qemu_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

// overlayDisk returns a disk of 8 MiB that has an overlay of its own, with an unlimited size if quota
// is 0.
func overlayDisk(t *testing.T, quota int64) qemu.Disk {
	t.Helper()
	base := filepath.Join(t.TempDir(), "base")
	must(t, os.WriteFile(base, nil, 0o600))
	must(t, os.Truncate(base, 8<<20))
	overlay := filepath.Join(t.TempDir(), "overlay")
	qemuImg(t, "create", "-q", "-f", "qcow2", "-F", "raw", "-b", base, overlay)
	if quota != 0 {
		must(t, os.Truncate(overlay, quota))
	}
	return qemu.Disk{Name: "data", Path: overlay, Format: qemu.QCOW2, QuotaBytes: uint64(quota), Backing: &qemu.Image{Path: base, Format: qemu.Raw}}
}

func prepareSnapshot(t *testing.T, m *qemu.Machine) (vmm.DiskSnapshot, error) {
	t.Helper()
	scratch, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
	must(t, err)
	defer scratch.Close()
	return m.SnapshotDisk(t.Context(), "data", scratch, 16<<20)
}

// TestSnapshotDisk_Discard discards a part of the disk after the instant, before anybody has asked
// what the overlay holds.
func TestSnapshotDisk_Discard(t *testing.T) {
	c := smallConfig(t, "discards")
	c.Disks = []qemu.Disk{overlayDisk(t, 0)}
	m := launch(t, c)
	must(t, diskIO(t.Context(), m, "data", "write -P 7 1M 1M"))
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(t.Context()))
	must(t, diskIO(t.Context(), m, "data", "discard 1M 1M"))
	e, err := s.Open(t.Context())
	must(t, err)
	part := extent.Extent{Off: 1 << 20, Len: 1 << 20}
	if !e.Own.Equal(extent.Of(part)) {
		t.Errorf("the overlay holds %v, want %v", e.Own, part)
	}
	if !e.Zero.Empty() {
		t.Errorf("%v count as zeros, but held data at the instant", e.Zero)
	}
	got := make([]byte, part.Len)
	if _, err := s.ReadAt(got, part.Off); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{7}, len(got))) {
		t.Errorf("read %d, %v, want only 7 as before the discard", got[0], err)
	}
	must(t, s.Close(t.Context()))
	s, err = prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(t.Context()))
	_, err = s.Open(t.Context())
	must(t, err)
	if _, err := s.ReadAt(got, part.Off); err != nil || !bytes.Equal(got, make([]byte, len(got))) {
		t.Errorf("read %d, %v, want zeros: the discard was lost", got[0], err)
	}
	must(t, s.Close(t.Context()))
}

// TestSnapshotDisk_Machine checks what else the machine does with a disk while there is a snapshot
// of it: flushes, its quota and saving the devices.
func TestSnapshotDisk_Machine(t *testing.T) {
	c := smallConfig(t, "source")
	c.Disks = []qemu.Disk{overlayDisk(t, 2<<20)}
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	awaitSteps(t, m, 50)
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, m.FlushDisks(t.Context()))
	must(t, m.Stop(t.Context()))
	must(t, s.Fix(t.Context()))
	state, err := m.SaveDevices(t.Context())
	must(t, err)

	d := smallConfig(t, "target")
	d.Disks, d.Incoming = []qemu.Disk{overlayDisk(t, 2<<20)}, true
	target := launch(t, d)
	copyRAM(t, target, m)
	load(t, target, state)
	must(t, target.Continue(t.Context()))
	awaitSteps(t, target, 100)

	must(t, m.Continue(t.Context()))
	_, err = s.Open(t.Context())
	must(t, err)
	must(t, diskIO(t.Context(), m, "data", "write 0 4M"))
	log := func() string {
		b, err := os.ReadFile(m.State().LogPath)
		must(t, err)
		return string(b)
	}
	waittest.Until(t, budget, "a write beyond the quota to fail", func() bool { return strings.Contains(log(), "No space left on device") })
	must(t, m.FlushDisks(t.Context()))
	must(t, m.Stop(t.Context()))
	must(t, m.Continue(t.Context()))
	must(t, s.Intact(t.Context()))
	must(t, s.Close(t.Context()))
	must(t, m.FlushDisks(t.Context()))
}

// TestSnapshotDisk_CloseThatFails ends a snapshot too late, as an agent does that was stopped meanwhile.
func TestSnapshotDisk_CloseThatFails(t *testing.T) {
	c := smallConfig(t, "late")
	c.Disks = []qemu.Disk{overlayDisk(t, 0)}
	m := launch(t, c)
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(t.Context()))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if s.Close(ended) == nil {
		t.Fatal("Close has succeeded after the end of its context")
	}
	mon, err := qmp.Dial(t.Context(), m.State().WatchdogPath)
	must(t, err)
	defer mon.Close()
	waittest.Until(t, budget, "the filter to be removed", func() bool {
		var nodes json.RawMessage
		must(t, mon.Execute(t.Context(), "query-named-block-nodes", nil, &nodes))
		return !bytes.Contains(nodes, []byte("copy-before-write"))
	})
}

func TestSnapshotDisk_RefusesMigration(t *testing.T) {
	c := smallConfig(t, "migrates")
	c.Disks, c.Save = []qemu.Disk{overlayDisk(t, 0)}, qemu.SaveMigrate
	if _, err := prepareSnapshot(t, launch(t, c)); !errors.Is(err, vmm.ErrUnsupported) {
		t.Errorf("snapshot of a machine that is saved by migration: %v, want ErrUnsupported", err)
	}
}

// writer is a boot sector that writes to the second sector of its disk without end.
var writer = append([]byte{
	0x31, 0xc0, // xor ax, ax
	0x8e, 0xc0, // mov es, ax
	0xb8, 0x01, 0x03, // again: mov ax, 0x0301 (write one sector)
	0xbb, 0x00, 0x7c, // mov bx, 0x7c00 (from this address)
	0xb9, 0x02, 0x00, // mov cx, 2 (to the second sector)
	0xba, 0x80, 0x00, // mov dx, 0x80 (of the first disk)
	0xcd, 0x13, // int 0x13
	0xeb, 0xf0, // jmp again
}, append(make([]byte, 490), 0x55, 0xaa)...)

// TestSnapshotDisk_GuestStoppedByError lets a guest reach the quota of its disk while there is a
// snapshot of it.
func TestSnapshotDisk_GuestStoppedByError(t *testing.T) {
	c := smallConfig(t, "full")
	c.Kernel = ""
	c.Disks = []qemu.Disk{overlayDisk(t, 256<<10)} // an empty overlay has this size
	must(t, os.WriteFile(c.Disks[0].Backing.Path, append(writer, make([]byte, 8<<20-len(writer))...), 0o600))
	m := launch(t, c)
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(t.Context()))
	must(t, m.Continue(t.Context()))
	waittest.Until(t, budget, "the guest to write to its disk", func() bool {
		status, err := m.Status(t.Context())
		must(t, err)
		return status == vmm.StatusIOError
	})
	failed, err := m.DiskErrors(t.Context())
	if want := (vmm.DiskError{Disk: "data", NoSpace: true}); err != nil || len(failed) != 1 || failed[0] != want {
		t.Errorf("disk errors %+v, %v, want %+v", failed, err, want)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	must(t, s.Close(ctx))
	wantStatus(t, m, vmm.StatusIOError)
}
