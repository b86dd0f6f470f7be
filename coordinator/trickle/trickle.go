// Package trickle has nodes store memory ahead of a cluster's next checkpoint, while the repository is idle.
//
// The packs belong to a round that is never committed. Sweeps leave them alone until that round is aborted, which
// happens after the next stable checkpoint. The cluster's record names the round, so that any leader can abort it.
// Nothing but speed depends on them: a checkpoint claims and checks them like all old packs.
package trickle

import (
	"context"
	"errors"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/archive"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/rounds"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/round"
)

// Config holds what the trickles of one term need. All fields are required.
type Config struct {
	Term    *term.Term
	Store   store.Store
	Conns   *nodeconn.Pool
	Rounds  *rounds.Driver
	Archive *archive.Archive
	Admit   func(ctx context.Context, cluster string) error // may refuse a stable checkpoint
	Clock   clockwork.Clock
}

// For returns a function that does what is due for a cluster, and returns when to call it again. One goroutine uses
// it. Its error is store.ErrNotFound when nothing is left to do until the cluster changes.
func (c Config) For(cluster string) func(context.Context) (next time.Time, err error) {
	return (&trickle{Config: c, cluster: cluster}).tend
}

type trickle struct {
	Config
	cluster string

	round  store.Trickle // as in the record, which may be deleted with its cluster
	looked time.Time
	failed error // of the pass at that time
}

func (t *trickle) tend(ctx context.Context) (next time.Time, err error) {
	c, err := t.Store.Cluster(ctx, t.cluster)
	if errors.Is(err, store.ErrNotFound) {
		return next, t.end(ctx)
	} else if err != nil {
		return next, err
	}
	t.round = c.Trickle
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil || s.Policies.Checkpoint.Trickle == spec.Never || !life.Of(c).Up() {
		return next, t.end(ctx)
	}
	if t.round.Epoch < c.Since || !t.round.After.Equal(c.Checkpoints.Last) {
		if err := t.abort(ctx); err != nil {
			return next, err
		}
	}
	now := t.Clock.Now()
	every, left := schedule.TrickleLooks(s.Policies.Checkpoint, c, now)
	if next = t.looked.Add(every); now.Before(next) {
		return next, duty.Lasting(t.failed)
	}
	t.looked, next = now, now.Add(every)
	if err = t.pass(ctx, c, left, next); errors.Is(err, rounds.ErrNotIdle) {
		return next, duty.Lasting(t.failed)
	}
	t.failed = err
	return next, err
}

// begin makes sure that there is a round for the packs.
func (t *trickle) begin(ctx context.Context, c store.Cluster) error {
	if t.round.Epoch != 0 {
		return nil
	}
	if err := t.Archive.Own(ctx); err != nil {
		return err
	}
	last, err := t.Archive.LastEpoch(ctx, t.cluster)
	if err != nil {
		return err
	}
	epoch, err := t.Store.NextEpoch(ctx, t.Term.Fence(), t.cluster, last+1)
	if err != nil {
		return err
	}
	return t.record(ctx, store.Trickle{Epoch: epoch, After: c.Checkpoints.Last})
}

// abort lets sweeps free the packs that no checkpoint has used.
func (t *trickle) abort(ctx context.Context) error {
	if t.round.Epoch == 0 {
		return nil
	}
	id := round.ID{Cluster: t.cluster, Epoch: round.Epoch(t.round.Epoch)}
	if err := t.Archive.GiveUp(ctx, id, "it has only stored memory ahead"); err != nil {
		return err
	}
	return t.record(ctx, store.Trickle{})
}

func (t *trickle) end(ctx context.Context) error {
	if err := t.abort(ctx); err != nil {
		return err
	}
	return store.ErrNotFound
}

func (t *trickle) record(ctx context.Context, r store.Trickle) error {
	t.round = r
	return t.Store.UpdateCluster(ctx, t.Term.Fence(), t.cluster, func(c *store.Cluster) error {
		c.Trickle = r
		return nil
	})
}
