package member

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/vmm/uffd"
)

// tracking holds the Tracker of a guest's memory. It exists from the guest's first live checkpoint
// on, or from its restore; see Restored.
//
// Concurrency: owned by the worker of the guest's cluster, except for what mu guards.
type tracking struct {
	tracker  *capture.Tracker
	holeMark string // see vmm.HolePuncher; from before the tracker existed
	base     baseline
	relayed  bool   // the memory was still arriving when the tracking began
	ahead    *ahead // may be nil

	// The watchdog must not know the tracker while memory is missing, because it would turn that into zeros.
	mu      sync.Mutex
	ended   bool          // guarded by mu
	watched int           // number by which the watchdog knows the tracker, or 0; guarded by mu
	budget  time.Duration // pause budget for the watchdog; guarded by mu
}

// track returns the tracking of a guest's writes, and starts it if necessary.
func (w *worker) track(ctx context.Context, g *guest.Guest, pauseBudget time.Duration) (*tracking, error) {
	n, name := w.rounds.node, g.Spec.Name
	if t := w.tracked[name]; t != nil {
		err := t.tracker.Check()
		if err == nil {
			err = g.Owner().StillTrackable(ctx)
		}
		if err == nil {
			err = t.unpunched(ctx, g)
		}
		if err == nil {
			err = n.rewatch(t, pauseBudget)
		}
		if err == nil {
			return t, nil
		}
		n.Host.Log.Warn("restarting the tracking of writes", "cluster", g.Cluster, "guest", name, "error", err)
		delete(w.tracked, name)
		if err := n.endTracking(t); err != nil {
			return nil, fmt.Errorf("end tracking: %w", err)
		}
	}
	t, err := n.beginTracking(ctx, g, pauseBudget)
	if err == nil {
		w.tracked[name] = t
	}
	return t, err
}

// beginTracking starts the tracking of a guest's writes. No memory is protected yet.
func (n *Node) beginTracking(ctx context.Context, g *guest.Guest, pauseBudget time.Duration) (*tracking, error) {
	if err := g.Machine.Trackable(ctx); err != nil {
		return nil, err
	}
	mark, err := holeMark(ctx, g)
	if err != nil {
		return nil, err
	}
	var blocks []capture.Block
	for _, mem := range g.Machine.Memory() {
		f, err := os.Open(mem.Path)
		if err != nil {
			return nil, errors.Join(err, closeBlocks(blocks))
		}
		blocks = append(blocks, capture.Block{
			Name: mem.Name, File: f, Offset: mem.Offset, Size: int64(mem.Size), Addr: mem.Addr,
			Private: g.Machine.State().OverBases,
		})
	}
	link, err := n.Lazy.Link(ctx, g)
	if err != nil {
		return nil, errors.Join(err, closeBlocks(blocks))
	}
	t := &tracking{holeMark: mark, budget: pauseBudget, relayed: link != nil}
	_, vcpus := g.Owner().Size()
	t.mu.Lock()
	if t.relayed {
		link.FD().SetThreads(int(vcpus))
		link.Alone = func() error { return n.watch(t) }
		t.tracker, err = n.Budget.TrackRelayed(g.Machine.PID(), blocks, link)
	} else {
		qemu := uffd.Process{PID: g.Machine.PID(), Lend: g.Machine.Lend, Threads: int(vcpus)}
		t.tracker, err = n.Budget.Track(ctx, qemu, blocks)
	}
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if !t.relayed {
		if err := n.watch(t); err != nil {
			return nil, errors.Join(err, t.tracker.Close())
		}
	}
	return t, nil
}

// watch makes the watchdog remove the protection of memory if the agent hangs.
func (n *Node) watch(t *tracking) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ended {
		fd, ranges := t.tracker.Held()
		t.watched, err = n.Watchdog.Watch(fd, ranges, t.budget+watchdogSlack)
	}
	return err
}

// rewatch tells the watchdog the pause budget of a round, if it knows another one.
func (n *Node) rewatch(t *tracking, pauseBudget time.Duration) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.budget == pauseBudget || t.watched == 0 {
		t.budget = pauseBudget
		return nil
	}
	fd, ranges := t.tracker.Held()
	watched, err := n.Watchdog.Watch(fd, ranges, pauseBudget+watchdogSlack)
	if err != nil {
		return err
	}
	watched, t.watched, t.budget = t.watched, watched, pauseBudget
	return n.Watchdog.Unwatch(watched)
}

// endTracking ends the tracking of a guest's writes and removes the protection of its memory.
func (n *Node) endTracking(t *tracking) error {
	// The watchdog must forget the descriptor first, because its number may be reused once it is
	// closed.
	t.mu.Lock()
	t.ended = true
	err := n.Watchdog.Unwatch(t.watched)
	t.mu.Unlock()
	return errors.Join(err, t.tracker.Close())
}

// awaitMemory returns when all memory of a guest has arrived, so that it can be read like a file. It ends a tracking
// from the time before, whose holes must be read only by its tracker.
func (w *worker) awaitMemory(ctx context.Context, g *guest.Guest) error {
	n := w.rounds.node
	if t := w.tracked[g.Spec.Name]; t != nil && t.relayed {
		delete(w.tracked, g.Spec.Name)
		if err := n.endTracking(t); err != nil {
			return fmt.Errorf("end tracking: %w", err)
		}
	}
	return n.Lazy.AwaitMemory(ctx, g, lazyPatience)
}

func closeBlocks(blocks []capture.Block) error {
	var errs []error
	for _, b := range blocks {
		errs = append(errs, b.File.Close())
	}
	return errors.Join(errs...)
}

// untrack ends the tracking of all guests.
func (w *worker) untrack() error {
	w.endOrigins()
	var errs []error
	for name, t := range w.tracked {
		if err := w.rounds.node.endTracking(t); err != nil {
			errs = append(errs, fmt.Errorf("end tracking of guest %s: %w", name, err))
		}
	}
	clear(w.tracked)
	return errors.Join(errs...)
}
