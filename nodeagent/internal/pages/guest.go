package pages

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"fermata/imageio/extent"
	"fermata/nodeagent/capture"
	"fermata/vmm"
)

// Tracker knows which memory of a guest was written. The methods without a comment are those of capture.Tracker.
type Tracker interface {
	capture.Volume
	// Blocks returns the names of all blocks of memory.
	Blocks() []string
	// Renew prepares for a round. After an error, writes may have gone unnoticed.
	Renew(ctx context.Context, pauseBudget time.Duration) error
	// Relayed reports whether the memory has holes that only the Tracker may read.
	Relayed() bool

	SetFine(fine bool)
	SetFinal(final bool)
	Include(block string, parts extent.Set) error
	Study(ctx context.Context, a capture.Allowance) error
	Progress() (done, total int64)
	TakeFaultWait() time.Duration
	Lookout(hidden func() capture.Hidden) *capture.Lookout

	Written(block string) (extent.Set, error)
	Settle(ctx context.Context) error
	PutBack(ctx context.Context, block string, off int64, want, scratch []byte) (int64, error)
	Rebase(ctx context.Context) error
	Close() error
}

// patience bounds how long others wait for a round that has borrowed a Guest.
const patience = 2 * time.Second

var (
	errClosed  = fmt.Errorf("its pages are no longer tracked: %w", vmm.ErrGone)
	errInRound = errors.New("a checkpoint of it is in progress")
)

// Guest is what the node knows about the pages of one QEMU.
//
// Concurrency: safe for use by several goroutines, which take turns. A round has the turn from its preparation until
// its images are stored. Write faults never need it.
type Guest struct {
	turn   chan struct{} // holds a value while somebody has the turn
	closed atomic.Bool
	joined atomic.Bool

	// turn guards these:
	tracker Tracker // may be nil
	bases   map[key]*base
	missing Reason // why an object has no base
	version uint64 // grows whenever a Draft or a Known becomes out of date
	ahead   *ahead // may be nil
}

// NewGuest returns a Guest about which nothing is known.
func NewGuest() *Guest {
	return &Guest{turn: make(chan struct{}, 1), bases: map[key]*base{}, missing: First}
}

// take waits for the turn, which give ends.
func (g *Guest) take(ctx context.Context) error {
	select {
	case g.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if g.closed.Load() {
		return errors.Join(errClosed, g.give())
	}
	return nil
}

func (g *Guest) give() error {
	<-g.turn
	if g.closed.Load() {
		return g.Close()
	}
	return nil
}

// betweenRounds calls f with the turn, unless a round keeps that for long.
func (g *Guest) betweenRounds(ctx context.Context, f func() error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, errInRound)
	defer cancel()
	return g.with(ctx, f)
}

func (g *Guest) with(ctx context.Context, f func() error) error {
	if err := g.take(ctx); err != nil {
		return err
	}
	return errors.Join(f(), g.give())
}

// Close ends the tracking for good. It does not wait for whoever has the turn, but leaves the work to that one. It is
// idempotent.
func (g *Guest) Close() error {
	g.closed.Store(true)
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
		g.forget(First)
		return g.setTracker(nil)
	default:
		return nil
	}
}

// setTracker ends the present tracking, and drops all that depends on it.
func (g *Guest) setTracker(t Tracker) error {
	old := g.tracker
	g.tracker, g.ahead = t, nil
	g.version++
	maps.DeleteFunc(g.bases, func(k key, _ *base) bool { return k.tracked() })
	if old == nil {
		return nil
	}
	if err := old.Close(); err != nil {
		return fmt.Errorf("end tracking: %w", err)
	}
	return nil
}

// forget drops all bases.
func (g *Guest) forget(why Reason) {
	g.bases, g.missing, g.ahead = map[key]*base{}, why, nil
	g.version++
}

// Track takes over a Tracker that counts writes from the restore of the memory on. It closes it after an error.
func (g *Guest) Track(ctx context.Context, t Tracker) error {
	if err := g.take(ctx); err != nil {
		return errors.Join(err, t.Close())
	}
	return errors.Join(g.setTracker(t), g.give())
}

// Untrack ends the present tracking, if there is one.
func (g *Guest) Untrack(ctx context.Context) error {
	if g.closed.Load() {
		return nil
	}
	return g.with(ctx, func() error { return g.setTracker(nil) })
}

// Restored says what a block of memory, or the data of a disk, is equal to. Its writes must count from that content on.
func (g *Guest) Restored(ctx context.Context, at Object, o Origin) error {
	return g.with(ctx, func() error {
		k := key{Live, at}
		g.bases[k] = restoredBase(o, g.bases[k])
		g.version++
		return nil
	})
}
