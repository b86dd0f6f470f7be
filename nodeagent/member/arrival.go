package member

import (
	"context"
	"sync"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// lazyPatience bounds how long an ordinary round waits for lazy disks, which may need hours, or while hooks have
	// frozen its guests.
	lazyPatience = 20 * time.Second
	// stallPatience is how long a final round waits while nothing arrives. The coordinator allows about a minute.
	stallPatience = 45 * time.Second
	// arrivalStep is the time between two counts of what has arrived.
	arrivalStep = 250 * time.Millisecond
	// arrivalPause keeps a step that fails at once from spinning.
	arrivalPause = 50 * time.Millisecond
)

// arrival is a round's wait for lazy data that it has to copy. What arrives counts as progress, so the coordinator ends
// the round only at its deadline, or if the data stops coming. Several goroutines may use it.
type arrival struct {
	final   bool          // the guests may not live to see another round
	missing func() uint64 // bytes of all guests, because the filler may serve others first
	report  func(done, total uint64)

	mu           sync.Mutex
	done, lacked uint64 // guarded by mu
}

// await repeats a step that has found data missing. Only an ordinary round has a patience, and 0 is no limit.
func (a *arrival) await(ctx context.Context, patience time.Duration, step func() error) error {
	begun := time.Now()
	moved, done := begun, uint64(0)
	return wait.Until(ctx, arrivalPause, func() (bool, error) {
		err := step()
		switch class := fault.ClassOf(err); {
		case class == fault.Busy && (a.final || patience == 0 || time.Since(begun) < patience):
		case class == fault.Unavailable && a.final && time.Since(moved) < stallPatience: // the repository is slow
		default:
			return true, err
		}
		if now := a.count(); now > done {
			moved, done = time.Now(), now
		}
		return false, nil
	})
}

// count reports and returns how much has arrived so far.
func (a *arrival) count() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.missing()
	a.done, a.lacked = a.done+a.lacked-min(now, a.lacked), now // it grows when another cluster restarts
	a.report(a.done, a.done+now)
	return a.done
}

// awaitMemory returns when a guest's memory can be copied. Damaged memory is not worth waiting for.
func (s *session) awaitMemory(ctx context.Context, g *guestCut, patience time.Duration) error {
	if err := g.draft.EndRelay(); err != nil {
		return err
	}
	step := func() error { return s.node.Lazy.AwaitMemory(ctx, g.Guest, arrivalStep) }
	if m, _ := s.node.Lazy.Memory(g.Guest); m.GetDamaged() {
		return step()
	}
	return s.arrival.await(ctx, patience, step)
}

// awaitOverlays returns when the files of a guest's disks can be copied.
func (s *session) awaitOverlays(ctx context.Context, g *guest.Guest) error {
	return s.arrival.await(ctx, lazyPatience, func() error { return s.node.Lazy.AwaitOverlays(ctx, g, arrivalStep) })
}

// awaitCopied waits for all that a round in stop mode copies.
func (s *session) awaitCopied(ctx context.Context) error {
	for _, g := range s.guests {
		if err := s.awaitMemory(ctx, g, 0); err != nil { // an eager restart would have taken as long
			return err
		}
		if err := s.awaitOverlays(ctx, g.Guest); err != nil {
			return err
		}
	}
	return nil
}
