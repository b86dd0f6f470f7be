package injector_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// diskIO runs a command of qemu-io as a request of the guest busy.
func (r *rig) diskIO(command string) {
	r.t.Helper()
	r.human("busy", fmt.Sprintf("qemu-io -d disk-data %q", command))
}

// noDiskTrace checks that no fault has left a node, a limit or a file.
func (r *rig) noDiskTrace() {
	r.t.Helper()
	files, err := filepath.Glob(filepath.Join(r.machine("busy").Config.Dir, "*"))
	r.must(err)
	all := fmt.Sprint(r.human("busy", "info block"), r.human("busy", "info block -n"), files)
	if regexp.MustCompile(`fermata-fault\d`).MatchString(all) {
		r.t.Fatalf("a fault has left a trace in %s", all)
	}
}

func (r *rig) awaitEnd(f *api.FaultState) {
	r.t.Helper()
	r.await("the end of "+f.GetId(), func() bool {
		return slices.ContainsFunc(r.faults(), func(o *api.FaultState) bool { return o.Id == f.Id && !o.Active })
	})
}

// TestDiskFaults_AcrossAgents lets the agent die during faults of a disk.
func TestDiskFaults_AcrossAgents(t *testing.T) {
	r := newRig(t)
	r.bootWithDisk()

	// The next agent cuts the power during a stall that the first has begun.
	stall := r.inject("disk-stall guests=busy for=1h")
	r.diskIO("aio_write 0 64k")
	r.endAgent(syscall.SIGKILL)
	r.startAgent()
	cut := r.inject("power-cut guests=busy for=1h torn=true")
	r.await("the power to fail", func() bool { return r.faults()[1].GetHits() == 1 })
	if got := fmt.Sprint(r.faults()[1].GetDetails()); r.runs("busy") || !strings.Contains(got, "1 of 1 unflushed") ||
		strings.Contains(got, "(65536 bytes)") {
		t.Errorf("%s, want a guest that is down, and a write that has lost some of its sectors", got)
	}
	r.faults(stall, cut)
	r.await("the guest to boot", func() bool { return r.boots() == 2 })
	r.noDiskTrace()

	// A power cut that is cleared in time does nothing.
	if f := r.faults(r.inject("power-cut guests=busy for=1h after=30m"))[2]; f.GetHits() != 0 || f.GetActive() {
		t.Errorf("%v, want no hit", f)
	}
	r.noDiskTrace()

	// Without an agent, the sentry lifts the limit. The next agent removes the nodes.
	stall = r.inject("disk-stall guests=busy for=2s")
	r.endAgent(syscall.SIGKILL)
	r.await("the sentry to end", func() bool { return len(r.sentries()) == 0 })
	if blocks := r.human("busy", "info block"); strings.Contains(blocks, "I/O throttling") {
		t.Errorf("the disk is still stalled: %s", blocks)
	}
	r.startAgent()
	r.awaitEnd(stall)
	r.noDiskTrace()
	r.noTrace()
	if r.counts(); r.boots() != 2 {
		t.Errorf("the guest has booted %d times, want twice", r.boots())
	}
}

func TestPowerCut_LosesWhatAWatchHasSeen(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	watch := r.inject("disk-watch guests=busy for=1h")
	r.diskIO("write 0 4k")
	first := r.cut("tear=prefix")
	r.isRefused("lose-writes guests=busy writes=1", "keep-writes")
	r.faults(first)
	r.awaitBoots(2)
	r.diskIO("write 0 4k")
	r.diskIO("write 64k 8k")
	second := r.cut("keep-writes=true")
	if kept := second.GetUnflushed(); first.GetLostWrites() != 1 || second.GetLostWrites() != 2 || len(kept) != 2 ||
		kept[1].GetOffsetBytes() != 64<<10 {
		t.Fatalf("the power cuts say %v and %v", first, second)
	}
	if got := r.inject("lose-writes guests=busy writes=2"); !strings.Contains(fmt.Sprint(got.GetDetails()), "(8192 ") {
		t.Errorf("%v, want the second write lost", got)
	}
	r.isRefused("lose-writes guests=busy writes=3", "it has no write 3")
	r.faults(second)
	r.awaitBoots(3)

	write := func(n int) {
		for range n {
			r.diskIO("write 0 1k")
		}
	}
	write(16)
	if torn := r.end(r.cut("tear=writes")); torn.GetLostWrites() == 0 || torn.GetLostWrites() == 16 {
		t.Errorf("%v, want some of 16 writes lost", torn)
	}
	write(injection.MaxWrites + 1)
	if many := r.end(r.cut("keep-writes=true")); len(many.GetFailures()) != 1 || len(many.GetUnflushed()) > 0 {
		t.Errorf("%v, want a failure instead of so many writes", many.GetFailures())
	}

	logs, err := filepath.Glob(filepath.Join(r.machine("busy").Config.Dir, "*-log"))
	r.must(err)
	r.must(os.WriteFile(logs[0], slices.Repeat([]byte("no log"), 200), 0o600))
	failed := r.cut("")
	if len(failed.GetFailures()) != 1 || !strings.Contains(failed.GetFailures()[0], "damaged") {
		t.Errorf("%v, want a failure", failed)
	}
	r.faults(failed, watch)
	r.noDiskTrace()
	r.noTrace()
}

func TestDiskError_StrikesOnlyItsSample(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	for keys, want := range map[string][]uint64{
		"skip=1 count=2":            {0, 1, 2, 2},
		"count=1 probability=0.005": {0, 0, 0, 0},
	} {
		f := r.inject("disk-error guests=busy for=1h io=write " + keys)
		var hits []uint64
		for range want {
			r.diskIO("aio_write 0 4k")
			r.diskIO("aio_flush")
			hits = append(hits, r.now(f).GetGuestHits()["busy"])
		}
		if r.end(f); !slices.Equal(hits, want) {
			t.Errorf("with %s, the hits after each write are %v, want %v", keys, hits, want)
		}
	}
}

func TestDiskStall_SaysWhatHasPassed(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootWithDisk()
	for _, c := range []struct {
		meanwhile  func()
		passes     bool
		shortfalls int
	}{
		{func() { r.checkpoint() }, true, 1},
		{func() { r.end(r.inject("pause guests=busy for=1h")) }, true, 0},
		{func() {}, false, 0},
	} {
		stall := r.inject("disk-stall guests=busy for=1h")
		r.diskIO("aio_write 0 4k")
		c.meanwhile()
		r.now(stall) // a second count must not repeat the sentence
		stall = r.end(stall)
		said := strings.Count(fmt.Sprint(stall.GetDetails()), "has completed 1 request ") == 1
		if said != c.passes || len(stall.GetShortfalls()) != c.shortfalls {
			t.Errorf("%v, want %d shortfalls; the write has passed: %t", stall, c.shortfalls, c.passes)
		}
	}
	stall := r.inject("disk-stall guests=busy for=1h")
	r.checkpoint()
	if stall = r.end(stall); len(stall.GetDetails()) > 0 {
		t.Errorf("%v, although nothing has waited at the checkpoint", stall)
	}
}
