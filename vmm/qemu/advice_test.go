package qemu_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

// TestFlushAside_FailsForGood lets one flush fail on thin storage, and then makes room.
func TestFlushAside_FailsForGood(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.Loop)
	ctx, pool := t.Context(), t.TempDir()
	must(t, unix.Mount("tmpfs", pool, "tmpfs", 0, "size=1m"))
	t.Cleanup(func() { must(t, unix.Unmount(pool, unix.MNT_DETACH)) })
	thin := filepath.Join(pool, "thin")
	must(t, errors.Join(os.WriteFile(thin, nil, 0o600), os.Truncate(thin, 8<<20)))
	c := smallConfig(t, "thin")
	c.Disks = []qemu.Disk{{Name: "thin", Path: mustrun.WritableLoopDevice(t, thin), Format: qemu.Raw, Device: true}}
	m := launch(t, c)
	must(t, m.FlushAside(ctx))
	must(t, errors.Join(diskIO(ctx, m, "thin", "write -P 1 0 4M"), diskIO(ctx, m, "thin", "flush")))
	must(t, unix.Mount("tmpfs", pool, "tmpfs", unix.MS_REMOUNT, "size=16m"))
	if err := m.FlushAside(ctx); !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EIO) {
		t.Errorf("a flush with enough space: %v, want the error of the first one", err)
	}
}

// TestBorrow_LeavesInternalSnapshotsLoadable lets the owner save an internal snapshot between two checkpoints.
func TestBorrow_LeavesInternalSnapshotsLoadable(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	l := newLender(t, "-drive", "if=virtio,format=qcow2,file="+imageOn(t, sparseImage(t), "raw"))
	human := func(line string) {
		t.Helper()
		if said := l.do("human-monitor-command", `{"command-line": %q}`, line); said != `""` {
			t.Fatalf("%s: %s", line, said)
		}
	}
	checkpoint := func() vmm.DiskExtents {
		t.Helper()
		_, snapshots := l.cut()
		e, err := snapshots[0].Open(t.Context())
		must(t, errors.Join(err, snapshots[0].Close(t.Context()), l.EndFlushes(t.Context())))
		snapshots[0].Keep()
		return e
	}
	checkpoint()
	human("savevm early")
	checkpoint()
	human("loadvm early")
	human("delvm early")
	if e := checkpoint(); e.Known || !strings.Contains(e.Lost, "internal snapshot") {
		t.Errorf("after loadvm: %+v, want unknown changes and the reason", e)
	}
	if e := checkpoint(); !e.Known {
		t.Errorf("without internal snapshots: %+v, want known changes", e)
	}
}
