package attempt

import (
	"context"
	"sync/atomic"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const backlogPoll = 10 * time.Millisecond

var errBacklog = fault.New(fault.NoSpace, "the job had to leave before its output had taken all lines of the consoles")

// backlog follows the streams that copy consoles. A stopped guest's console cannot be opened again, but a stream that
// is open delivers it to its end. That takes time if the job's own output is slow, as a pipe may be.
type backlog struct {
	needed  atomic.Int32  // streams, at the latest look
	open    atomic.Int32  // streams
	writing atomic.Int32  // streams that are passing on a piece
	pieces  atomic.Uint64 // that have been passed on
}

// write passes on a piece of a console.
func (b *backlog) write(piece func()) {
	b.writing.Add(1)
	piece()
	b.pieces.Add(1)
	b.writing.Add(-1)
}

// await waits until all streams have ended, or have been silent for callBudget. It reports whether ctx has ended while
// they delivered.
func (b *backlog) await(ctx context.Context) (cut bool) {
	seen, since, delivered := b.pieces.Load(), time.Now(), false
	err := wait.Until(ctx, backlogPoll, func() (bool, error) {
		if busy, now := b.writing.Load() > 0, b.pieces.Load(); busy || now != seen {
			seen, since, delivered = now, time.Now(), true
		}
		return b.open.Load() == 0 || time.Since(since) > callBudget, nil
	})
	return err != nil && (delivered || b.writing.Load() > 0)
}

// isLeaving reports whether the guests of a cluster are being taken off their nodes, or have been.
func isLeaving(c *api.Cluster) bool {
	return c.GetWaitsWith() != "" || c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED
}

// awaitStreams comes before the guests are stopped, if their consoles are the job's output. It gives the watcher time
// for its next look, which opens the streams that have broken, as after a change of the leading coordinator.
func (a *attempt) awaitStreams(ctx context.Context, w *watcher) {
	if a.Work != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.Poll+time.Second)
	defer cancel()
	_ = wait.Until(ctx, backlogPoll, func() (bool, error) { // the checkpoint matters more
		needed := w.backlog.needed.Load()
		return needed > 0 && w.backlog.open.Load() >= needed, nil
	})
}

// awaitBacklog lets the consoles of guests that were saved and stopped be copied to their ends, if they are the job's
// output. The next attempt will not print those lines again.
func (a *attempt) awaitBacklog(ctx context.Context, w *watcher) {
	if a.Work != nil || !a.stopped {
		return
	}
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	if w.backlog.await(ctx) { // noted here, because an output that blocks keeps the watcher from stopping
		w.miss(errBacklog)
	}
}

// missUnread notes a gap unless each console of the stopped guests is known to have been copied to its end, or to its
// status. The watcher must have stopped.
func (w *watcher) missUnread() {
	const unread = "%s may lack output: the job could not read it when the guests were stopped"
	if len(w.consoles) == 0 {
		w.miss(fault.New(fault.NoSpace, unread, "a console"))
	}
	for _, c := range w.inOrder() {
		if !c.drained && !c.hasTold {
			w.miss(fault.New(fault.NoSpace, unread, "the console of guest "+c.guest))
		}
	}
}
