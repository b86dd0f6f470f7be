package nodeagent

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

const mib = 1 << 20

// writeDisk lets a guest fill a part of its disk with a byte.
func (b *rig) writeDisk(i int, value byte, off, size int64) {
	b.t.Helper()
	if err := b.machines[i].WriteDisk("data", bytes.Repeat([]byte{value}, int(size)), off); err != nil {
		b.t.Fatal(err)
	}
}

// storedDisk returns the content of a guest's disk in an image.
func (b *rig) storedDisk(image *api.NodeImage, i int) []byte {
	b.t.Helper()
	object := storage.Find(image.Guests[i], storage.KindDiskData, "data")
	if object == nil || storage.Find(image.Guests[i], storage.KindDiskMap, "data") == nil {
		b.t.Fatalf("objects %v, want the data and the map of the disk", image.Guests[i].Objects)
	}
	ref, err := storage.RefOf(object)
	if err != nil {
		b.t.Fatal(err)
	}
	repo, err := b.agent.storage.Within(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	reader, err := repo.NewReader(b.t.Context(), image.Packs)
	if err != nil {
		b.t.Fatal(err)
	}
	content, err := reader.ReadBytes(b.t.Context(), ref, rigDiskBytes)
	if err != nil {
		b.t.Fatal(err)
	}
	return content
}

// TestRounds_ReadDisksWhileGuestsRun checks that a checkpoint contains the disk as it was at the cut,
// although the guest overwrites it before it is read. The next checkpoint reads only what was
// written.
func TestRounds_ReadDisksWhileGuestsRun(t *testing.T) {
	b := newRig(t, 1)
	b.writeDisk(0, 1, 0, 6*mib)
	want := bytes.Repeat([]byte{1}, 6*mib)
	for _, round := range []struct{ epoch, read uint64 }{{2, 6 * mib}, {3, mib}} {
		if err := b.cut(round.epoch, stepBudget); err != nil {
			t.Fatal(err)
		}
		b.writeDisk(0, byte(round.epoch), 2*mib, mib)
		image, err := b.persist(round.epoch)
		if err != nil {
			t.Fatal(err)
		}
		b.finish(round.epoch, true)
		if got := b.storedDisk(image, 0); !bytes.Equal(got[:6*mib], want) {
			t.Errorf("checkpoint %d does not contain the disk as it was at the cut", round.epoch)
		}
		report := image.Reports[0]
		if report.DisksReason != "" || report.DiskReadBytes < round.read || report.DiskReadBytes > round.read+mib/2 {
			t.Errorf("checkpoint %d has read %d bytes of disks (%q), want %d", round.epoch, report.DiskReadBytes, report.DisksReason, round.read)
		}
		copy(want[2*mib:3*mib], bytes.Repeat([]byte{byte(round.epoch)}, mib))
	}
}

// TestRounds_FullScratchFailsTheCheckpointOnly lets a guest overwrite more than the agent may keep.
func TestRounds_FullScratchFailsTheCheckpointOnly(t *testing.T) {
	b := newRig(t, 1)
	b.agent.rounds.Scratch = capture.NewScratch(t.TempDir(), mib)
	if err := b.cut(2, stepBudget); err != nil {
		t.Fatal(err)
	}
	b.writeDisk(0, 1, 0, 2*mib)
	if _, err := b.persist(2); fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), "scratch_mib") {
		t.Errorf("persist: %v, want class no-space and the setting", err)
	}
	if b.status(0) != vmm.StatusRunning {
		t.Error("the guest does not run")
	}
	b.finish(2, false)
	next := b.checkpoint(3)
	if why := next.Reports[0].DisksFullReason; why != "data: first live checkpoint since the cluster was started" {
		t.Errorf("the disk was read whole because of %q, want the failed checkpoint to change nothing", why)
	}
	if got := b.storedDisk(next, 0); !bytes.Equal(got[:2*mib], bytes.Repeat([]byte{1}, 2*mib)) {
		t.Error("the next checkpoint does not contain what the guest has written")
	}
}

// TestRounds_SayWhenADiskIsCopied checks that a disk is never copied during the pause unnoticed.
func TestRounds_SayWhenADiskIsCopied(t *testing.T) {
	b := newRig(t, 1)
	b.machines[0].noSnapshots = true
	if err := os.WriteFile(filepath.Join(b.machines[0].dir, "disk-data.qcow2"), bytes.Repeat([]byte{1}, mib), 0o600); err != nil {
		t.Fatal(err)
	}
	image := b.checkpoint(2)
	report := image.Reports[0]
	if storage.Find(image.Guests[0], storage.KindDisk, "data") == nil || !strings.Contains(report.DisksReason, "too old") || report.DisksUs == 0 {
		t.Errorf("objects %v, report %v; want a copy of the disk, its reason and its time", image.Guests[0].Objects, report)
	}
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
		Round: b.round(3), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds()), Mode: api.CaptureMode_CAPTURE_MODE_LIVE,
	})
	if fault.ClassOf(err) != fault.Invalid {
		t.Errorf("prepare in mode live: %v, want a refusal", err)
	}
}

// hangingSnapshot is a snapshot whose disk answers no reads. As with QEMU, Close ends them.
type hangingSnapshot struct {
	vmm.DiskSnapshot
	asked  chan struct{} // has room for one value, which the first read sends
	closed chan struct{}
	close  func() // closes closed, once
}

func (s *hangingSnapshot) ReadAt([]byte, int64) (int, error) {
	select {
	case s.asked <- struct{}{}:
	default:
	}
	<-s.closed
	return 0, errors.New("closed")
}

func (s *hangingSnapshot) Close(ctx context.Context) error {
	s.close()
	return s.DiskSnapshot.Close(ctx)
}

// TestRounds_HangingDiskHoldsNoRound ends a round while it reads a disk that does not answer.
func TestRounds_HangingDiskHoldsNoRound(t *testing.T) {
	b := newRig(t, 1)
	b.writeDisk(0, 1, 0, mib)
	asked := make(chan struct{}, 1)
	b.machines[0].onSnapshot = func(s vmm.DiskSnapshot) vmm.DiskSnapshot {
		closed := make(chan struct{})
		return &hangingSnapshot{s, asked, closed, sync.OnceFunc(func() { close(closed) })}
	}
	if err := b.cut(2, stepBudget); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := b.persist(2)
		ended <- err
	}()
	<-asked
	b.finish(2, false)
	if err := <-ended; err == nil {
		t.Error("persist succeeded although the disk did not answer")
	}
	b.machines[0].onSnapshot = nil
	b.checkpoint(3)
}
