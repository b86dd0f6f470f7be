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
	// silence is how long the streams of stopped guests may neither deliver nor end. Their node then counts as lost.
	silence     = 3 * time.Second
	backlogPoll = 10 * time.Millisecond
)

var errBacklog = fault.New(fault.NoSpace, "the job had to leave before its output had taken all lines of the consoles")

// backlog follows the streams that copy consoles. A stopped guest's console cannot be opened again, but a stream that
// is open delivers it to its end. That takes time if the job's own output is slow, as a pipe may be.
type backlog struct {
	open    atomic.Int32  // streams
	writing atomic.Int32  // streams that are passing on a piece
	pieces  atomic.Uint64 // that have been passed on
	awaited atomic.Bool
}

// write passes on a piece of a console. It reports whether the guests have been stopped by then.
func (b *backlog) write(piece func()) (late bool) {
	b.writing.Add(1)
	piece()
	b.pieces.Add(1)
	b.writing.Add(-1)
	return b.awaited.Load()
}

// await waits until all streams have ended, or are silent. It reports whether ctx has ended while they delivered.
func (b *backlog) await(ctx context.Context) (cut bool) {
	b.awaited.Store(true)
	seen, since, delivered := b.pieces.Load(), time.Now(), false
	err := wait.Until(ctx, backlogPoll, func() (bool, error) {
		if busy, now := b.writing.Load() > 0, b.pieces.Load(); busy || now != seen {
			seen, since, delivered = now, time.Now(), true
		}
		return b.open.Load() == 0 || time.Since(since) > silence, nil
	})
	return err != nil && (delivered || b.writing.Load() > 0)
}

// isLeaving reports whether the guests of a cluster are being taken off their nodes, or have been.
func isLeaving(c *api.Cluster) bool {
	return c.GetWaitsWith() != "" || c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED
}

// awaitBacklog lets the consoles of guests that were saved and stopped be copied to their ends, if they are the job's
// output. The next attempt will not print those lines again.
func (a *attempt) awaitBacklog(ctx context.Context, w *watcher) {
	if a.Work != nil {
		return
	}
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	if w.backlog.await(ctx) {
		w.miss(errBacklog)
	}
}
