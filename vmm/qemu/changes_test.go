package qemu_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

// TestChanges_LeavesACheckpointAlone asks what a rollback would put back, at each stage of a checkpoint.
func TestChanges_LeavesACheckpointAlone(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c := smallConfig(t, "changes")
	c.Disks = []qemu.Disk{overlayDisk(t, 0)}
	m := launch(t, c)
	must(t, m.Disks().Begin(ctx, "data", extent.Set{}, extent.Set{}))
	must(t, diskIO(ctx, m, "data", "write -P 7 1M 1M"))
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, s.Fix(ctx))
	if _, err := m.Disks().Changes(ctx, "data"); !errors.Is(err, vmm.ErrDiskBusy) {
		t.Errorf("while the snapshot is in use: %v", err)
	}
	_, err = s.Open(ctx)
	must(t, errors.Join(err, s.Intact(ctx), s.Close(ctx)))
	for _, want := range []int64{1 << 20, 0} { // before and after the commit
		w, err := m.Disks().Changes(ctx, "data")
		if must(t, err); w.Written.Bytes() != want {
			t.Errorf("%d bytes count as written, want %d", w.Written.Bytes(), want)
		}
		s.Keep()
	}
}
