// Package tracking connects the tracker of a guest's memory with its machine, the filler and the watchdog.
package tracking

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/joiner"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/watchdog"
	"fermata/vmm/uffd"
)

// Node holds what the trackers of a node share.
type Node struct {
	Budget   *capture.Budget
	Lazy     *lazydisk.Disks
	Watchdog *watchdog.Watchdog
	Slack    time.Duration // how long after a pause budget the watchdog acts
}

// Memory implements pages.Tracker.
//
// Concurrency: as for capture.Tracker, except for what mu guards.
type Memory struct {
	*capture.Tracker
	node     Node
	machine  guest.Machine
	blocks   []string
	holeMark string // see vmm.HolePuncher; from before the tracker existed
	relayed  bool   // the memory was still arriving when the tracking began
	joinable bool   // see capture.Block

	// The watchdog must not know the tracker while memory is missing, because it would turn that into zeros.
	mu      sync.Mutex
	ended   bool          // guarded by mu
	watched int           // number by which the watchdog knows the tracker, or 0; guarded by mu
	budget  time.Duration // pause budget for the watchdog; guarded by mu
}

var _ pages.Joiner = (*Memory)(nil)

// Blocks implements pages.Tracker.
func (t *Memory) Blocks() []string { return t.blocks }

// Relayed implements pages.Tracker. A copy of joinable memory reads only the pages that exist. Other copies may read
// holes: that fails in a private mapping, and creates pages without protection on hugetlbfs.
func (t *Memory) Relayed() bool { return t.relayed && !t.joinable }

// Renew implements pages.Tracker.
func (t *Memory) Renew(ctx context.Context, pauseBudget time.Duration) error {
	if err := t.Check(); err != nil {
		return err
	}
	if err := t.machine.Trackable(ctx); err != nil { // it may have got devices, or virtual machines of its own
		return err
	}
	if err := t.unpunched(ctx); err != nil {
		return err
	}
	return t.rewatch(pauseBudget)
}

// StartRestored is Start for memory that nothing has written to since its restore. Writes count from now on.
func (n Node) StartRestored(ctx context.Context, g *guest.Guest) (*Memory, error) {
	t, err := n.Start(ctx, g, 0) // no round has a budget yet
	if err != nil {
		return nil, err
	}
	if err := t.Begin(ctx); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

// Start starts the tracking of a guest's writes. No memory is protected yet.
func (n Node) Start(ctx context.Context, g *guest.Guest, pauseBudget time.Duration) (*Memory, error) {
	if err := g.Machine.Trackable(ctx); err != nil {
		return nil, err
	}
	mark, err := holeMark(ctx, g.Machine)
	if err != nil {
		return nil, err
	}
	var blocks []capture.Block
	joinable := joiner.Joins(g)
	for _, mem := range g.Machine.Memory() {
		f, err := os.Open(mem.Path)
		if err != nil {
			return nil, errors.Join(err, closeBlocks(blocks))
		}
		blocks = append(blocks, capture.Block{
			Name: mem.Name, File: f, Offset: mem.Offset, Size: int64(mem.Size), Addr: mem.Addr,
			Private: g.Machine.State().OverBases, Joinable: joinable,
		})
	}
	link, err := n.Lazy.Link(ctx, g)
	if err != nil {
		return nil, errors.Join(err, closeBlocks(blocks))
	}
	t := &Memory{
		node: n, machine: g.Machine, holeMark: mark, budget: pauseBudget, relayed: link != nil, joinable: joinable,
	}
	for _, b := range blocks {
		t.blocks = append(t.blocks, b.Name)
	}
	_, vcpus := g.Owner().Size()
	t.mu.Lock()
	if t.relayed {
		link.FD().SetThreads(int(vcpus))
		link.Alone = t.watch
		t.Tracker, err = n.Budget.TrackRelayed(g.Machine.PID(), blocks, link)
	} else {
		qemu := uffd.Process{PID: g.Machine.PID(), Lend: g.Machine.Lend, Threads: int(vcpus)}
		t.Tracker, err = n.Budget.Track(ctx, qemu, blocks)
	}
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if !t.relayed {
		if err := t.watch(); err != nil {
			return nil, errors.Join(err, t.Tracker.Close())
		}
	}
	return t, nil
}

// watch makes the watchdog remove the protection of memory if the agent hangs.
func (t *Memory) watch() (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ended {
		fd, ranges := t.Held()
		t.watched, err = t.node.Watchdog.Watch(fd, ranges, t.budget+t.node.Slack)
	}
	return err
}

// rewatch tells the watchdog the pause budget of a round, if it knows another one.
func (t *Memory) rewatch(pauseBudget time.Duration) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.budget == pauseBudget || t.watched == 0 {
		t.budget = pauseBudget
		return nil
	}
	fd, ranges := t.Held()
	watched, err := t.node.Watchdog.Watch(fd, ranges, pauseBudget+t.node.Slack)
	if err != nil {
		return err
	}
	watched, t.watched, t.budget = t.watched, watched, pauseBudget
	return t.node.Watchdog.Unwatch(watched)
}

// Close ends the tracking of a guest's writes and removes the protection of its memory.
func (t *Memory) Close() error {
	// The watchdog must forget the descriptor first, because its number may be reused once it is
	// closed.
	t.mu.Lock()
	t.ended = true
	err := t.node.Watchdog.Unwatch(t.watched)
	t.mu.Unlock()
	return errors.Join(err, t.Tracker.Close())
}

func closeBlocks(blocks []capture.Block) error {
	var errs []error
	for _, b := range blocks {
		errs = append(errs, b.File.Close())
	}
	return errors.Join(errs...)
}
