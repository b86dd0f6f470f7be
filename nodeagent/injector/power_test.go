package injector_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/api"
)

// bootWithDisk boots the guest busy with an empty disk.
func (r *rig) bootWithDisk() {
	image := filepath.Join(r.dir, "data.raw")
	r.must(os.WriteFile(image, make([]byte, 1<<20), 0o644))
	// The firmware would turn the write cache of a virtio-blk disk off.
	data := &api.DiskSpec{Name: "data", Path: image, Format: "raw", Bus: "virtio-scsi"}
	r.addGuest("busy", r.program()).Disks = []*api.DiskSpec{data}
	r.create(&api.CreateGuestsRequest{})
	r.counts()
}

// flush flushes the disk as the guest would. The first command does it, and the second makes QEMU count it.
func (r *rig) flush() {
	r.diskIO("flush")
	r.diskIO("aio_flush")
}

// now returns the present state of a fault.
func (r *rig) now(f *api.FaultState) *api.FaultState {
	all := r.faults()
	return all[slices.IndexFunc(all, func(o *api.FaultState) bool { return o.GetId() == f.GetId() })]
}

// end ends a fault, and returns its last state.
func (r *rig) end(f *api.FaultState) *api.FaultState {
	r.faults(f)
	return r.now(f)
}

// cut begins a power cut of the guest busy, and waits until it has struck or failed.
func (r *rig) cut(keys string) *api.FaultState {
	state := r.inject("power-cut guests=busy for=1h " + keys)
	r.await("the power to fail", func() bool {
		state = r.now(state)
		return state.GetGuestHits()["busy"] == 1 || len(state.GetFailures()) > 0
	})
	return state
}

// wantLoss cuts the power for a moment. That must lose so many writes, and succeed.
func (r *rig) wantLoss(after string, writes uint64) {
	r.t.Helper()
	if got := r.end(r.cut("")); got.GetLostWrites() != writes || len(got.GetFailures()) > 0 {
		r.t.Errorf("after %s: %v, want %d lost writes and no failure", after, got, writes)
	}
}

// wantDoubt cuts the power for a moment. That must say that it could not lose all that it should.
func (r *rig) wantDoubt(after string) {
	r.t.Helper()
	if got := r.end(r.cut("")); !strings.Contains(strings.Join(got.GetShortfalls(), ""), "may have survived") {
		r.t.Errorf("after %s: %v, want a failure", after, got)
	}
}

func TestPowerCut_CountsOnlyTheGuestsFlushes(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	watch := r.inject("disk-watch guests=busy for=1h")
	for name, qemuFlushes := range map[string]func(){
		"a checkpoint": func() { r.checkpoint() },
		"a pause":      func() { r.end(r.inject("pause guests=busy for=1h")) },
		"a kill":       func() { r.end(r.inject("kill guests=busy for=1h")) },
		"a disk fault": func() {
			fail := r.inject("disk-error guests=busy for=1h io=read")
			r.diskIO("write 32k 4k")
			r.end(fail)
		},
	} {
		r.diskIO("write 0 4k")
		r.flush()
		r.diskIO("write 8k 4k")
		qemuFlushes()
		r.diskIO("write 16k 4k")
		if name == "a disk fault" {
			r.wantLoss(name, 3)
		} else {
			r.wantLoss(name, 2)
		}
	}

	r.diskIO("write 0 4k")
	r.checkpoint()
	r.flush() // it finds nothing to do, so the log does not show it
	r.diskIO("write 8k 4k")
	r.checkpoint()
	r.endAgent(syscall.SIGKILL)
	r.startAgent()
	r.wantLoss("a flush between two checkpoints", 1)

	r.diskIO("write 0 4k")
	fail := r.inject("disk-error guests=busy for=1h io=flush")
	r.diskIO("write 8k 4k")
	r.end(fail)
	r.wantLoss("a time of failing flushes", 2)
	r.faults(watch)
	r.noDiskTrace()
}

// A stall keeps its writes losable for each power cut, not only for the first.
func TestPowerCut_LosesStalledWritesAfterAnotherCut(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	stall := r.inject("disk-stall guests=busy for=1h io=write")
	r.end(r.inject("power-cut guests=busy for=1h after=30m"))
	for _, after := range []string{"a cut that was cleared", "a cut"} {
		r.diskIO("aio_write 0 4k")
		r.wantLoss(after, 1)
	}
	r.faults(stall)
	r.noDiskTrace()
}

// leaveToSentry injects a fault, calls meanwhile, lets the agent die, and starts the next one when a sentry has undone
// the fault. In line, ALMOST stands for nearly all of its time. On a busy machine, it may take a longer fault.
func (r *rig) leaveToSentry(line string, meanwhile func(*api.FaultState)) {
	for span, inTime := 3*time.Second, false; !inTime; span *= 2 {
		if span > 24*time.Second {
			r.t.Fatalf("%s: even a fault of %s was over before the agent had died", line, span/2)
		}
		begun, almost := time.Now(), span-time.Millisecond
		f := r.inject(strings.ReplaceAll(line, "ALMOST", almost.String()) + " for=" + span.String())
		meanwhile(f)
		r.endAgent(syscall.SIGKILL)
		if inTime = time.Since(begun) < almost; !inTime {
			r.t.Logf("spoilt try: %s: the fault of %s was over before the agent had died", line, span)
		}
		r.await("all sentries but that of the watch to end", func() bool { return len(r.sentries()) == 1 })
		r.startAgent()
		r.awaitEnd(f)
	}
}

func TestPowerCut_SaysWhatSentriesHaveSpared(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	watch := r.inject("disk-watch guests=busy for=1h")
	write := func(*api.FaultState) { r.diskIO("write 0 4k") }
	for _, line := range []string{
		"power-cut guests=busy after=ALMOST", // its sentry drops the log
		"disk-error guests=busy io=read",     // its sentry makes QEMU flush
	} {
		r.leaveToSentry(line, write)
		r.wantDoubt(line)
	}

	r.leaveToSentry("power-cut guests=busy", func(f *api.FaultState) {
		r.await("the power to fail", func() bool { return r.now(f).GetHits() == 1 || !r.now(f).GetActive() })
	})
	r.wantDoubt("a boot without a watch")

	r.diskIO("write 0 4k")
	r.leaveToSentry("power-cut guests=busy after=ALMOST", func(*api.FaultState) {})
	r.flush()
	r.diskIO("write 8k 4k")
	r.wantLoss("a flush that has made the dropped log useless", 1)
	r.faults(watch)
	r.noDiskTrace()
}

func TestPowerCut_ThatIsInterruptedSavesNoOldMemoryWithNewDisks(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	spec := r.addGuest("busy", r.program())
	for _, name := range []string{"data", "more"} {
		image := filepath.Join(r.dir, name+".raw")
		r.must(os.WriteFile(image, make([]byte, 1<<20), 0o600))
		spec.Disks = append(spec.Disks, &api.DiskSpec{Name: name, Path: image, Format: "raw", Bus: "virtio-scsi"})
	}
	r.create(&api.CreateGuestsRequest{})
	r.counts()
	r.inject("disk-watch guests=busy for=1h")
	r.diskIO("write -P 0x5a 0 4k")
	dir := r.machine("busy").Config.Dir
	second := filepath.Join(dir, "fermata-fault1-before")
	r.must(errors.Join(os.Remove(second), syscall.Mkfifo(second, 0o600))) // holds the agent between the two disks
	cut := r.inject("power-cut guests=busy for=1h")
	r.await("the cut of the first disk", func() bool {
		_, err := os.Stat(filepath.Join(dir, "fermata-fault0-log"))
		return err != nil
	})
	r.endAgent(syscall.SIGKILL)
	r.must(os.Remove(second))
	r.startAgent()
	if state := r.now(cut); len(state.GetFailures()) != 1 {
		t.Errorf("%v, want a failure", state)
	}
	r.restore(r.checkpoint(), api.WayEager)
	if r.counts(); r.boots() != 1 {
		t.Errorf("the restarted guest has booted %d times", r.boots())
	}
}

// No node prepares a fault within a millisecond.
func TestPowerCut_StrikesHoweverShortItIs(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	r.inject("disk-watch guests=busy for=1h")
	for name, ends := range map[string]func(*api.FaultState){
		"by itself":    r.awaitEnd,
		"on request":   func(f *api.FaultState) { r.end(f) },
		"for the next": func(*api.FaultState) { r.end(r.inject("pause guests=busy for=1h")) },
	} {
		r.diskIO("write 0 4k")
		asked := time.Now()
		cut := r.inject("power-cut guests=busy for=1ms")
		if cut.GetHits() == 0 && time.Since(asked) < 5*time.Second { // after which the node answers in any case
			t.Errorf("the answer %v precedes the cut", cut)
		}
		ends(cut)
		if cut = r.now(cut); cut.GetHits() != 1 || cut.GetLostWrites() != 1 || len(cut.GetFailures()) > 0 {
			t.Errorf("a cut that ends %s: %v, want a lost write", name, cut)
		}
	}
}
