package attempt

import (
	"context"
	"sync/atomic"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	backlogPoll = 10 * time.Millisecond
	// deadSilence is how long the stream of a stopped guest may deliver nothing, before another one is tried.
	deadSilence = 5 * time.Second
)

// errCut ends a stream for which the job has no more time.
var errCut = fault.New(fault.Deadline, "the job has to leave")

// backlog follows the streams that copy consoles. One that is open delivers a stopped guest's console to its end. That
// takes time if the job's own output is slow, as a pipe may be.
type backlog struct {
	needed atomic.Int32 // streams, at the latest look
	open   atomic.Int32 // streams
	cut    atomic.Bool  // there is no time for another piece
	flow                // of them all
}

// flow shows whether streams deliver.
type flow struct {
	writing atomic.Int32  // streams that are passing on a piece
	pieces  atomic.Uint64 // that have been passed on
}

// write passes on a piece of a console.
func (f *flow) write(piece func()) {
	f.writing.Add(1)
	piece()
	f.pieces.Add(1)
	f.writing.Add(-1)
}

// await waits until the streams have ended, or have been silent for so long. It reports whether ctx has ended while
// they delivered.
func (f *flow) await(ctx context.Context, silence time.Duration, ended func() bool) (cut bool) {
	seen, since, delivered := f.pieces.Load(), time.Now(), false
	err := wait.Until(ctx, backlogPoll, func() (bool, error) {
		if busy, now := f.writing.Load() > 0, f.pieces.Load(); busy || now != seen {
			seen, since, delivered = now, time.Now(), true
		}
		return ended() || time.Since(since) > silence, nil
	})
	return err != nil && (delivered || f.writing.Load() > 0)
}

// isLeaving reports whether the guests of a cluster are being taken off their nodes, or have been.
func isLeaving(c *api.Cluster) bool {
	return c.GetWaitsWith() != "" || c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED
}

// awaitStreams comes before the guests are stopped, if their consoles are the job's output, because none can be opened
// after that. It gives the watcher time to open streams that have broken: after a change of the leading coordinator,
// one look fails and the next does it.
func (a *attempt) awaitStreams(ctx context.Context, w *watcher) {
	if a.Work != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*a.Poll+time.Second)
	defer cancel()
	_ = wait.Until(ctx, backlogPoll, func() (bool, error) { // the checkpoint matters more
		needed := w.backlog.needed.Load()
		return needed > 0 && w.backlog.open.Load() >= needed || w.finished.Load(), nil
	})
}

// awaitBacklog lets the consoles of guests that were saved and stopped be copied to their ends, if they are the job's
// output. There may be no next attempt that prints the rest.
func (a *attempt) awaitBacklog(ctx context.Context, w *watcher) {
	if a.Work != nil || a.fate != stopped {
		return
	}
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	if w.backlog.await(ctx, deadSilence, func() bool { return w.backlog.open.Load() == 0 }) {
		w.backlog.cut.Store(true)
	}
}
