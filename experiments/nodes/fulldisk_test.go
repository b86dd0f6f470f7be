package nodes

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/imageio/vfs/mounttest"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// smallState puts the state directory of a node on its own small file system.
func (r *rig) smallState(n *rigNode, size string) {
	r.t.Helper()
	mounttest.Mount(r.t, "tmpfs", n.cfg.StateDir, "size="+size)
	r.t.Cleanup(func() { r.stop(n.name) })
}

// fill fills the file system of a node's state directory almost completely. The function that it
// returns frees the space again.
func (n *rigNode) fill(t *testing.T) (free func()) {
	t.Helper()
	const left = 32 << 10 // less than one qcow2 cluster of an overlay
	var fs unix.Statfs_t
	path := filepath.Join(n.cfg.StateDir, "filler")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for err = unix.ENOSPC; errors.Is(err, unix.ENOSPC); { // the guest may write between the two calls
		if err = unix.Statfs(n.cfg.StateDir, &fs); err == nil {
			err = unix.Fallocate(int(f.Fd()), 0, 0, max(int64(fs.Bavail)*fs.Bsize-left, 4096))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}

// lastDirty returns the last status that the program that writes to a guest's disk has printed.
func lastDirty(console []byte) (last guests.Dirty) {
	for text := range bytes.Lines(console) {
		if line, ok := guests.Parse(string(text)); ok {
			if d, ok := line.Body.(guests.Dirty); ok {
				last = d
			}
		}
	}
	return last
}

// TestAgent_FullDisk lets a guest write to its disk until the node has no space left, then frees
// space.
func TestAgent_FullDisk(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage, mustrun.NetNS) // mounting takes root, too
	r := newRig(t)
	n := r.add("n1")
	r.smallState(n, "160m")
	n.cfg.DestroyOn = nil
	r.start("n1")
	defer func() {
		if t.Failed() { // no later agent will recover the guest
			r.destroy()
		}
	}()
	base := filepath.Join(t.TempDir(), "base.img")
	if err := os.WriteFile(base, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(base, 256<<20); err != nil {
		t.Fatal(err)
	}
	r.app = guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: guests.Writer{MiB: 1, Rate: 1, Every: 200 * time.Millisecond}}
	r.disks = []*api.DiskSpec{{Name: "data", Path: base, Format: "raw"}}
	where := map[int]string{1: "n1"}
	r.create(1, where, nil, nil)
	free := n.fill(t) // before the guest writes for the first time: later it only overwrites
	status := func() *api.GuestStatus { return r.status("n1") }
	records := func() uint64 { return lastDirty(r.console("n1", 1)).Records }
	waittest.Until(r.t, bootBudget, "the guest to stand still", func() bool {
		return status().State == api.GuestState_GUEST_STATE_PAUSED && strings.Contains(status().Reason, "disk data: no space left on the file system of")
	})
	_, err := n.client.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: r.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 5000})
	if fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), "is paused: disk data: no space left") {
		t.Errorf("checkpoint: %v, want class no-space and the reason", err)
	}
	_, err = n.client.FinishRound(t.Context(), &api.FinishRoundRequest{Round: r.round(2)})
	if err != nil {
		t.Fatal(err)
	}
	// The next agent recovers the guest in this state, although its journal is on the full file
	// system.
	r.stop("n1")
	n.cfg.DestroyOn = context.Canceled // for the end of the test
	r.start("n1")
	waittest.Until(r.t, stepBudget, "the next agent to report the full disk", func() bool { return strings.Contains(status().Reason, "no space left") })

	free()
	waittest.Until(r.t, stepBudget, "the guest to be resumed", func() bool { return status().State == api.GuestState_GUEST_STATE_RUNNING && status().Reason == "" })
	waittest.Until(r.t, stepBudget, "records on the disk", func() bool { return records() > 50 })
	if d := lastDirty(r.console("n1", 1)); d.Bad+d.BadRecords != 0 {
		t.Errorf("%+v: bad memory or records", d)
	}
	r.checkpoint(3)

	r.destroy()
	r.create(4, where, nil, nil)
	n.fill(t)
	waittest.Until(r.t, bootBudget, "the guest to stand still again", func() bool { return status().State == api.GuestState_GUEST_STATE_PAUSED })
	r.destroy()
	if left, err := os.ReadDir(filepath.Join(n.cfg.StateDir, "guests")); err != nil || len(left) != 0 {
		t.Errorf("left in the directory of guests: %v, %v, want nothing", left, err)
	}
}

// TestLong_Agent_OverlayQuota lets a guest write until its disk's quota is used up, then restores it
// from an earlier checkpoint. It takes about 1 minute.
func TestLong_Agent_OverlayQuota(t *testing.T) {
	const quota = 4 << 20
	r := newRig(t, "n1")
	base := filepath.Join(t.TempDir(), "base.img")
	if err := os.WriteFile(base, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(base, 64<<20); err != nil {
		t.Fatal(err)
	}
	r.app = guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: guests.Writer{MiB: 1, Rate: 1, Every: 200 * time.Millisecond}}
	r.disks = []*api.DiskSpec{{Name: "data", Path: base, Format: "raw", Werror: "stop", QuotaBytes: quota}}
	where := map[int]string{1: "n1"}
	r.create(1, where, nil, nil)
	status := func() *api.GuestStatus { return r.status("n1") }
	full := func() bool { return strings.Contains(status().Reason, "disk data: its quota of 4 MiB is used up") }
	account := func() guests.Dirty { return lastDirty(r.console("n1", 1)) }
	waittest.Until(r.t, bootBudget, "a record on the disk", func() bool { return account().Records > 0 })
	images, packs, _ := r.checkpoint(2)
	for _, o := range images[guests.Name(1)].Objects {
		if o.Kind == storage.KindDisk && o.SizeBytes >= quota {
			t.Errorf("the checkpoint holds %d bytes of the overlay, want less than the whole quota", o.SizeBytes)
		}
	}
	waittest.Until(r.t, bootBudget, "the quota to be used up", full)
	r.destroy()
	r.create(3, where, images, packs)
	waittest.Until(r.t, stepBudget, "more records", func() bool { return account().Records > 0 })
	waittest.Until(r.t, bootBudget, "the quota to be used up again", full)
	if d := account(); d.Bad+d.BadRecords != 0 {
		t.Errorf("%+v: bad memory or records", d)
	}
}
