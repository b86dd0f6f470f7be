package member

import (
	"context"
	"time"

	"fermata/nodeagent/sentry"
	"fermata/vmm"
)

// A guest that an injected fault keeps stopped is cut like any other, but takes no frames and is not resumed. The image
// does not say that it was stopped.

// keepFaultsOff keeps the faults of a guest from beginning and ending until admitFaults.
func keepFaultsOff(ctx context.Context, g *guestCut) error {
	if err := g.TakeTurn(ctx); err != nil {
		return err
	}
	g.hasTurn, g.struck = true, g.Held()
	if err := g.Marks().Battery.CatchUp(ctx, g.Machine.Command); !sentry.IsRefusal(err) {
		return err
	}
	return nil
}

// admitFaults is idempotent.
func (g *guestCut) admitFaults() {
	if g.hasTurn {
		g.hasTurn = false
		g.EndTurn()
	}
}

// guard makes the watchdog resume a guest if the agent cannot, unless a fault holds it.
func (s *session) guard(ctx context.Context, g *guestCut) error {
	conn, err := g.Machine.WatchdogConnection(ctx)
	if err != nil {
		return err
	}
	g.held = time.Now() // before Hold, which starts the watchdog's timer
	if g.struck {       // it is not adopted, so conn is nil
		return nil
	}
	return s.node.Watchdog.Hold(g.Machine.State().WatchdogPath, conn, s.budget+watchdogSlack)
}

// endPause resumes a guest, unless a fault holds it or it has failed. Its errors are those of vmm.Machine.Continue.
func (s *session) endPause(ctx context.Context, g *guestCut) error {
	if g.struck {
		status, err := g.Machine.Status(ctx)
		if err == nil && status == vmm.StatusRunning { // its sentry resumes it if the cut has outlasted the fault by far
			return vmm.ErrRan
		}
		return err
	}
	// One that was not saved may have failed since prepare. QEMU would refuse to resume it, or hide its panic.
	if g.devices == nil {
		if failure, err := g.Machine.Failure(ctx); err == nil && failure != "" {
			return nil
		}
	}
	// QEMU writes to memory before it confirms that its guest runs, and no sweep begins before that.
	for _, v := range g.volumes {
		defer v.instant.Overdraw()()
	}
	return s.node.Host.Continue(ctx, g.Guest)
}
