package member

import (
	"context"
	"sync"
)

// The gates of guests that stay remain closed. Behind an open gate, the fabric would take a paused guest for one that
// reads nothing, and drop its frames.

// stayGate is how long such a gate remains closed for an agent that hangs. The watchdog resumes the guest before.
const stayGate = stayWatch + watchdogSlack

// keepGate keeps the gate of a guest closed for another stayGate. It cannot be cancelled, because a request that the
// data plane gets late could close the gate of a guest that runs again.
func (s *session) keepGate(ctx context.Context, g *guestCut) error {
	if len(g.NICs) == 0 {
		return nil
	}
	_, err := s.node.Wire.Plane.Gate(context.WithoutCancel(ctx), s.cluster.Name, g.Spec.Name, stayGate)
	return s.planeFault(err)
}

// keepGates renews the gates of all guests for each value of renewals, until endGates is called.
func (s *session) keepGates(renewals <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	var keeper sync.WaitGroup
	keeper.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-renewals:
			}
			if err := s.each(ctx, "stay", s.renewGate); err != nil && ctx.Err() == nil {
				s.node.Host.Log.Warn("paused guests may lose frames", "cluster", s.cluster.Name, "error", err)
			}
		}
	})
	s.stopGates = func() {
		cancel()
		keeper.Wait()
	}
}

// endGates returns when no gate is renewed any more.
//
// Concurrency: several goroutines may call it at once.
func (s *session) endGates() {
	if s.stopGates != nil {
		s.stopGates()
	}
}

// renewGate opens the gate instead if another program has resumed the guest.
func (s *session) renewGate(ctx context.Context, g *guestCut) error {
	if len(g.NICs) == 0 {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, renewEvery)
	defer cancel()
	if still, err := g.Machine.StillPaused(limited); err == nil && !still {
		return s.node.Wire.Ungate(g.Guest)
	}
	return s.keepGate(ctx, g)
}
