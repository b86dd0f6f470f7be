package injector_test

import (
	"encoding/json"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
)

// step runs a part of a test that shares its guests with the others. No part follows one that has failed.
func (r *rig) step(name string, part func(*rig)) {
	outer := r.t
	passed := outer.Run(name, func(t *testing.T) {
		r.t = t
		defer func() { r.t = outer }()
		part(r)
		r.noTrace()
	})
	if !passed {
		outer.FailNow()
	}
}

// isHeld checks that a fault keeps a guest stopped, and that the agent does not report that as a failure.
func (r *rig) isHeld(guest string, by *api.FaultState) {
	r.t.Helper()
	s := r.status(guest)
	if r.runs(guest) || s.GetState() != api.GuestState_GUEST_STATE_PAUSED || !s.GetHeld() ||
		s.GetEnding() != api.GuestEnding_GUEST_ENDING_UNSPECIFIED ||
		!strings.Contains(s.GetReason(), "injected fault "+by.GetId()) {
		r.t.Fatalf("%s; the agent says %v, want it paused by %s", r.human(guest, "info status"), s, by.GetId())
	}
}

// isSlow waits until the QEMU of the guest busy has been stopped at most of many looks, and the guest has counted.
func (r *rig) isSlow() {
	r.t.Helper()
	looks, frozen := 0, 0
	r.await("the guest to be stopped most of the time", func() bool {
		if looks++; r.frozen("busy") {
			frozen++
		}
		return looks >= 20 && 2*frozen > looks
	})
	r.counts()
}

func (r *rig) awaitBoots(want int) {
	r.t.Helper()
	r.await(fmt.Sprint("boot number ", want), func() bool { return r.boots() == want })
}

func TestGuestFaults(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootPair()
	start := r.checkpoint()
	r.step("pause", testPause)
	r.step("kill", testKill)
	r.step("reset", func(r *rig) {
		before := r.boots()
		if state := r.inject("reset guests=busy"); state.GetActive() || state.GetHits() != 1 {
			r.t.Errorf("state %v, want one hit, and ended", state)
		}
		r.awaitBoots(before + 1)
	})
	r.step("slow", func(r *rig) {
		slow := r.inject("slow guests=busy for=1h speed=20%")
		r.isSlow()
		r.checkpoint()
		r.isSlow()
		r.faults(slow)
	})
	r.step("battery", testBattery)
	r.step("deadline", func(r *rig) {
		if hits := r.inject("pause guests=busy,idle for=100ms").GetGuestHits(); hits["busy"] != 1 || hits["idle"] != 1 {
			r.t.Errorf("hits %v, want one for each guest", hits)
		}
		r.inject("slow guests=busy for=100ms speed=50%")
		r.await("the end of the sentries", func() bool { return len(r.sentries()) == 0 })
		r.await("the end of the faults", func() bool { return !slices.ContainsFunc(r.faults(), (*api.FaultState).GetActive) })
	})
	r.step("rollback", func(r *rig) { testRollback(r, start) })
	r.step("flip", func(r *rig) { testFlip(r, start) })
}

// A paused guest loses no frame, and neither does a checkpoint that is taken meanwhile.
func testPause(r *rig) {
	r.send(2)
	r.echoes(2)
	pause := r.inject("pause guests=busy for=1h")
	r.isHeld("busy", pause)
	steps := r.word(stepsAt)
	r.send(5)
	r.checkpoint()
	image := r.checkpoint()
	r.isHeld("busy", pause)
	if report := image.GetReports()[0]; report.GetFramesRecorded() != 5 || report.GetUndrainedNics() != 0 {
		r.t.Errorf("report %v, want 5 recorded frames", report)
	}
	if now := r.word(stepsAt); now != steps {
		r.t.Errorf("the paused guest has counted from %d to %d", steps, now)
	}
	r.faults(pause)
	r.echoes(7)
	r.noTrace()
	r.restore(image, api.WayEager)
	r.echoes(7)
}

// A killed guest loses its frames, and boots when the fault ends or a checkpoint of that time is restored.
func testKill(r *rig) {
	kill := r.inject("kill guests=busy for=1h")
	r.isHeld("busy", kill)
	r.send(5)
	image := r.checkpoint()
	r.isHeld("busy", kill)
	before := r.boots()
	r.faults(kill)
	r.awaitBoots(before + 1)
	r.send(1)
	r.echoes(1)
	r.noTrace()
	r.restore(image, api.WayInPlace)
	r.awaitBoots(1)
	r.restore(image, api.WayEager)
	r.awaitBoots(1)
	r.send(1)
	r.echoes(1)
}

// realTime reads the real-time clock of a guest.
func (r *rig) realTime(guest string) time.Time {
	var tm map[string]int
	r.must(json.Unmarshal([]byte(r.human(guest, "qom-get /machine rtc-time")), &tm))
	return time.Date(1900+tm["tm_year"], time.Month(tm["tm_mon"]+1), tm["tm_mday"], tm["tm_hour"], tm["tm_min"],
		tm["tm_sec"], 0, time.UTC)
}

// isOnTime checks the clock of the guest busy against that of the other, over which it has had a lead. The other
// may have stood still for a while.
func (r *rig) isOnTime(lead, stood time.Duration) {
	r.t.Helper()
	before := r.realTime("idle")
	shown, after := r.realTime("busy").Add(-lead), r.realTime("idle")
	if shown.Before(before.Add(-clockSlack)) || shown.After(after.Add(clockSlack+stood)) {
		r.t.Errorf("the guest's clock shows %s, want %s", shown, before)
	}
}

// clockSlack covers the rounding of five readings and one setting of clocks that count seconds.
const clockSlack = 3 * time.Second

// lead returns by how much the clock of the guest busy is ahead, when that of the other has shown the same before and
// afterwards.
func (r *rig) lead() (lead time.Duration) {
	r.await("a quick reading", func() bool {
		before := r.realTime("idle")
		lead = r.realTime("busy").Sub(before)
		return r.realTime("idle").Equal(before)
	})
	return lead
}

// The clock of a killed guest goes on, also in a checkpoint.
func testBattery(r *rig) {
	lead := r.lead()
	kill := r.inject("kill guests=busy for=1h")
	behind := func() bool { return r.lead() < lead-clockSlack-time.Second }
	r.await("the clock to fall behind", behind)
	begun := time.Now()
	image := r.checkpoint()
	stood := time.Since(begun)
	r.await("the clock to fall behind again", behind)
	r.faults(kill)
	r.isOnTime(lead, stood)
	begun = time.Now()
	r.restore(image, api.WayInPlace)
	r.isOnTime(lead, stood+time.Since(begun))
}

// A rollback ends all faults, keeps the QEMUs, and delivers no frame that has waited for a paused guest.
func testRollback(r *rig, start *api.NodeImage) {
	for _, kind := range []string{"pause", "kill"} {
		r.inject(kind + " guests=busy,idle for=1h")
		r.send(3)
		r.inject("slow guests=busy for=1h speed=50%")
		r.restore(start, api.WayInPlace)
		r.noTrace()
		if left := r.faults(); len(left) > 0 {
			r.t.Errorf("faults are left: %v", left)
		}
		r.send(1)
		r.echoes(1)
	}
	r.inject("pause guests=busy for=1h")
	r.inject("slow guests=idle for=1h speed=50%")
	r.restore(start, api.WayEager)
}

func testFlip(r *rig, start *api.NodeImage) {
	const unused = 0x800000
	// The same seed flips the same bits, so every second time restores the word.
	flip := func() *api.FaultState { return r.inject(fmt.Sprintf("flip guests=busy count=3 memory=%#x+4", unused)) }
	is := func(what string, want uint32) {
		r.t.Helper()
		if got := r.word(unused); got != want {
			r.t.Fatalf("%s: the word is %#x, want %#x", what, got, want)
		}
	}
	r.checkpoint()
	state := flip()
	var named uint32
	for _, detail := range state.GetDetails() {
		var bit, address uint32
		_, err := fmt.Sscanf(detail, "busy: flipped bit %d at 0x%x", &bit, &address)
		r.must(err)
		named |= 1 << (8*(address-unused) + bit)
	}
	if state.GetActive() || state.GetHits() != 3 || bits.OnesCount32(named) != 3 {
		r.t.Fatalf("state %v, want three bits", state)
	}
	is("after the flip", named)
	r.restore(start, api.WayInPlace)
	is("after a rollback", 0)

	flip()
	flipped := r.checkpoint() // incremental
	for _, way := range []string{api.WayLazy, api.WayShared} {
		r.restore(flipped, way)
		flip()
		is("flipped back in "+way+" memory", 0)
		unflipped := r.checkpoint()
		r.await("all memory", func() bool { // until then, a rollback to another checkpoint needs a new QEMU
			info, err := r.node.Describe(r.t.Context(), &api.DescribeRequest{})
			r.must(err)
			arriving := func(g *api.GuestStatus) bool { return g.GetMemory().GetMissingBytes() > 0 }
			return !slices.ContainsFunc(info.GetGuests(), arriving)
		})
		r.restore(unflipped, api.WayInPlace)
		is("in a checkpoint of "+way+" memory", 0)
		r.restore(flipped, api.WayInPlace)
		is("after a rollback of "+way+" memory", named)
	}

	pause := r.inject("pause guests=busy for=1h")
	r.inject(fmt.Sprintf("flip guests=busy memory=%#x+4", ringAt))
	r.isHeld("busy", pause)
	r.faults(pause)
	r.await("the guest to notice", func() bool { return strings.Contains(r.console(), "B ") })
}

func TestGuestFaults_OutliveTheAgent(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootPair()
	r.step("nobody comes back", func(r *rig) {
		before := r.realTime("busy")
		r.inject("kill guests=busy for=4s")
		r.inject("pause guests=idle for=2s")
		r.inject("slow guests=idle for=2s speed=5%")
		r.endAgent(syscall.SIGKILL)
		r.await("the end of the sentries", func() bool { return len(r.sentries()) == 0 })
		if passed := r.realTime("busy").Sub(before); passed < 3*time.Second {
			r.t.Errorf("the clock of the killed guest has advanced by %s", passed)
		}
		r.noTrace()
		r.awaitBoots(2)
		r.startAgent()
		r.await("the end of the faults", func() bool { return !slices.ContainsFunc(r.faults(), (*api.FaultState).GetActive) })
		if listed := r.faults(); len(listed) != 3 || listed[0].GetHits() != 1 || listed[0].GetWhole().GetId() != "f1" {
			r.t.Errorf("the next agent lists %v", listed)
		}
	})
	r.step("hits on the wire", func(r *rig) {
		twice := r.inject("duplicate guests=idle to=busy one-way=true for=1h")
		r.send(1)
		r.end(twice)
		r.endAgent(syscall.SIGKILL)
		r.startAgent()
		if hits := r.now(twice).GetGuestHits(); hits["busy"] != 1 || hits["idle"] != 1 {
			r.t.Errorf("the next agent has the hits %v, want one for each end", hits)
		}
	})
	r.step("the next agent carries on", func(r *rig) {
		pause, slow := r.inject("pause guests=idle for=1h"), r.inject("slow guests=busy for=1h speed=20%")
		before := r.faults()
		for _, how := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
			r.endAgent(how)
			r.isSlow()
			if how == syscall.SIGTERM { // the worst case: the sentries are killed, too, and leave QEMU stopped
				for _, pid := range r.sentries() {
					r.must(syscall.Kill(pid, syscall.SIGKILL))
				}
				r.await("the end of the sentries", func() bool { return len(r.sentries()) == 0 })
				r.must(syscall.Kill(r.machine("busy").PID, syscall.SIGSTOP))
			}
			r.startAgent()
			r.isHeld("idle", pause)
			r.isSlow()
			same := func(a, b *api.FaultState) bool { return proto.Equal(a, b) }
			if now := r.faults(); !slices.EqualFunc(now, before, same) || len(r.sentries()) != 2 {
				r.t.Fatalf("the next agent has %d sentries and lists %v, want 2 and %v", len(r.sentries()), now, before)
			}
		}
		r.faults(pause, slow)
	})
	r.step("the data plane dies", func(r *rig) {
		drop := r.inject("drop for=1h")
		text, err := os.ReadFile(filepath.Join(r.dir, "state", "data-plane.pid"))
		r.must(err)
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		r.must(err)
		r.must(syscall.Kill(pid, syscall.SIGKILL))
		if r.awaitEnd(drop); len(r.now(drop).GetFailures()) != 1 {
			r.t.Errorf("%v, want a failure", r.now(drop))
		}
	})
}
