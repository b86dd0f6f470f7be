package member

import (
	"context"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/internal/cputime"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/pacer"
	"fermata/protocol/round"
	"fermata/vmm/qemu"
)

// Mode auto may prolong a pause by these fractions of the pause budget and of the guests' own timeout.
const (
	budgetParts  = 10
	timeoutParts = 4
)

// hotPause returns by how much the copy of a hot working set may prolong the pause of each of a node's guests.
// They may be cut one after the other. At a barrier, all guests of the cluster would wait for each copy.
func hotPause(o round.Options, guests int) time.Duration {
	if o.Mode != round.ModeAuto || o.Cut == round.CutBarrier {
		return 0
	}
	pause := o.PauseBudget / budgetParts
	if o.GuestTimeout > 0 {
		pause = min(pause, o.GuestTimeout/timeoutParts)
	}
	return pause / time.Duration(max(guests, 1))
}

// study looks for hot working sets in the memory that is captured live.
func (w *worker) study(ctx context.Context, s *session) error {
	a := capture.Allowance{Pause: hotPause(s.options, len(s.guests)), KeepBytes: s.forecast.copies}
	return s.each(ctx, "protect", func(ctx context.Context, g *guestCut) error {
		if g.tracker == nil || s.options.Stay > 0 { // a guest that stays paused needs no pre-images
			return nil
		}
		return pacer.Background(func() error { return g.tracker.Study(ctx, a) })
	})
}

// trackers returns the trackers of the guests that are captured live.
func (s *session) trackers() (all []pages.Tracker) {
	for _, g := range s.guests {
		if g.tracker != nil {
			all = append(all, g.tracker)
		}
	}
	return all
}

// usage is how long the threads of a guest have run, how long they have waited for a processor, and how long its
// vCPUs were in the host's kernel. Other threads are there to read the disks for the checkpoint.
type usage struct{ ran, waited, system time.Duration }

// beginUsage takes the reading with which a round begins.
func (s *session) beginUsage(ctx context.Context, g *guestCut) {
	if m, can := g.Machine.(vcpuLister); can && !s.pages.Lean {
		ctx, cancel := context.WithTimeout(ctx, readyPauseBudget) // later steps say why a QEMU does not answer
		defer cancel()
		g.vcpuThreads, _ = m.VCPUThreads(ctx) // without them, the estimate is lower
	}
	g.usage = s.usageOf(g)
}

type vcpuLister interface {
	VCPUThreads(ctx context.Context) ([]int, error)
}

var _ vcpuLister = (*qemu.Machine)(nil)

// usageOf returns zero in a lean round, for which the reading would cost too much.
func (s *session) usageOf(g *guestCut) (u usage) {
	if !s.pages.Lean {
		all := cputime.Process(g.Machine.PID())
		u.ran, u.waited = all.Ran, all.Waited
		for _, thread := range g.vcpuThreads {
			u.system += cputime.System(g.Machine.PID(), thread)
		}
	}
	return u
}

func (u usage) since(before usage) usage {
	if u.ran < before.ran || u.waited < before.waited { // threads have ended
		return usage{}
	}
	// A reading lacks the vCPUs if QEMU has not named them.
	return usage{u.ran - before.ran, u.waited - before.waited, max(u.system-before.system, 0)}
}

// beyond returns how much longer the threads have waited, and have been in the kernel, than for the same work in calm
// times. The kernel's time is mostly for pages that fault again after each change of their protection, of which the
// tracker sees only the first. It is sampled, so a few ticks mean nothing.
func (u usage) beyond(calm usage) time.Duration {
	share := func(part, of time.Duration) float64 { return float64(part) / float64(max(of, 1)) }
	waited := u.waited - time.Duration(float64(u.ran)*share(calm.waited, calm.ran))
	system := u.system - time.Duration(float64(u.ran)*share(calm.system, calm.ran)) - 2*cputime.Tick
	return max(waited, 0) + max(system, 0)
}

// estimateLoss enters in a guest's report how much work it has lost since the round began. Write faults count
// since the last report, because each checkpoint also causes those that track the writes after it.
//
// The result is usually too low. A vCPU that shares a core, caches or memory bandwidth with the agent gets less done in
// the same running time, and only the guest's program knows how much. On a full node, it can be too high
// (docs/limits.md).
func (w *worker) estimateLoss(g *guestCut) {
	now := w.session.usageOf(g)
	crowded := now.since(g.usage).beyond(g.usage.since(w.usage[g.Spec.Name]))
	w.usage[g.Spec.Name] = now
	var faults time.Duration
	if g.tracker != nil {
		faults = g.tracker.TakeFaultWait()
	}
	_, vcpus := g.Owner().Size()
	each := func(d time.Duration) uint64 { return uint64(d.Microseconds()) / uint64(max(vcpus, 1)) }
	g.report.FaultWaitUs = each(faults)
	g.report.LostUs = g.report.PauseUs + g.report.FaultWaitUs + each(crowded)
}
