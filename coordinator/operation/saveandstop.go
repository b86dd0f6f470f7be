package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/internal/claim"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// sequel is what becomes of a cluster that has been saved.
type sequel int

const (
	// thenRest stops it, unless a guest has run since the cut. All then go on, and the caller decides.
	thenRest sequel = iota
	// thenWait stops it even then, because a node would end some of the guests. It goes on when there is room.
	thenWait
	// thenMove restarts it elsewhere. The old guests stay until the nodes have verified that restart.
	thenMove
)

// order asks to save a cluster and to end its guests.
type order struct {
	req      *api.CheckpointRequest // with ThenStop
	ordinary bool                   // see life.Rung
	then     sequel
	node     string // for thenWait: that leaves

	needs    life.Precondition
	watch    Watch
	progress Progress
}

// Watch is called again and again while a cluster is being saved. An error ends the checkpoint. With letRun, the guests
// run again and are not stopped, but the checkpoint goes on.
type Watch func() (letRun bool, err error)

var (
	errTimeOver = errors.New("its time is over")
	errLastCopy = errors.New("its guests may have the last copy of a base image; put that file back first")
)

func lacksBase(g *api.GuestReport) bool { return g.GetRestartNeeds() != "" }

// until returns a Watch that ends the checkpoint at a deadline, unless that is zero.
func until(deadline time.Time) Watch {
	return func() (bool, error) {
		if !deadline.IsZero() && time.Now().After(deadline) {
			return false, errTimeOver
		}
		return false, nil
	}
}

// saveAndStop takes one checkpoint of a cluster and ends its guests. No other work comes in between.
//
// On error, the guests go on, unless touched is true.
func (r *Runner) saveAndStop(ctx context.Context, o order) (taken *api.Checkpoint, touched bool, err error) {
	cluster, claimed, end := o.req.GetCluster(), ctx, func() {}
	if o.then != thenRest { // if another command has the cluster, that is no failure for the history
		work := map[sequel]string{thenWait: string(store.Checkpoint), thenMove: "move"}[o.then]
		if claimed, end, err = claim.Series(ctx, r.Term, cluster, work); err != nil {
			return nil, false, err
		}
		defer end()
	}
	f := r.finalising(o)
	t := commanded(store.Checkpoint, cluster, operationID(store.Checkpoint, o.req.GetRequestId()))
	result, err := r.perform(claimed, t.provided(o.needs), f)
	if taken = result.GetCheckpoint(); err != nil || o.then != thenMove {
		return taken, f.stopping, err
	}
	restart, result, err := f.move(claimed, taken)
	if end(); err != nil {
		touched = restart != nil && restart.up.Phase() != incarnate.Planning
		if !touched && slices.ContainsFunc(taken.GetGuests(), lacksBase) { // its warning says how to get the file
			taken.NotFinal = errLastCopy.Error()
			return taken, false, nil
		}
		return nil, touched, err
	}
	if _, err = restart.arrive(ctx, result); err != nil {
		return nil, true, err
	}
	for _, left := range restart.up.NotEnded {
		if slices.ContainsFunc(f.members, func(n deploy.Node) bool { return strings.HasPrefix(left, "node "+n.Name+":") }) {
			return nil, true, fmt.Errorf("it was restarted from %s, but old guests may remain on %s", taken.GetId(), left)
		}
	}
	return taken, true, nil
}

// stop ends the guests after their checkpoint, or notes in taken why they go on.
func (f *final) stop(ctx context.Context, taken *api.Checkpoint) error {
	o := &stop{Runner: f.Runner, name: f.cluster.Name, progress: f.progress, cluster: f.cluster}
	var goOn error
	switch {
	case f.late != nil:
		goOn = errors.New("its time was over before it was stored")
	case slices.ContainsFunc(taken.GetGuests(), lacksBase): // there may still be time to copy it
		goOn = errLastCopy
	case f.order.then == thenWait:
		taken.Warnings = append(taken.Warnings, life.WaitNotice(f.order.node))
		o.waits = store.Waiting{Checkpoint: taken.GetEpoch(), Node: f.order.node}
		// The node's time, or its connection, may end at this very moment.
		ctx = context.WithoutCancel(ctx)
	default:
		if goOn = f.paused(); goOn == nil && ctx.Err() != nil {
			goOn = errors.New("the command was cancelled after the commit")
		}
	}
	if goOn != nil {
		taken.NotFinal = text.OneLine(goOn)
		return nil
	}
	f.stopping = true
	if _, err := o.run(ctx); err != nil {
		return fmt.Errorf("took %s, but could not stop the cluster: %w", taken.GetId(), err)
	}
	f.ended(taken)
	return nil
}

// move restarts the cluster from its checkpoint. The guests go on if that fails before it has ended them.
func (f *final) move(ctx context.Context, taken *api.Checkpoint) (o *restart, result *api.Event, err error) {
	defer f.resume()
	if f.paused() != nil { // guests that run would miss the others
		f.resume()
	}
	if o, err = f.replacing(f.cluster, &api.RestartRequest{}, f.progress); err != nil {
		return nil, nil, err
	}
	o.search.oldest = taken.GetEpoch()
	err = f.limited(ctx, func(ctx context.Context) (err error) {
		result, err = f.do(ctx, store.Restart, o.cluster, "", o)
		return err
	})
	if err == nil {
		f.ended(taken)
		taken.Warnings = slices.DeleteFunc(taken.Warnings, record.IsLack) // the new nodes have found the files
	}
	return o, result, err
}

// thenStop serves a request for a final checkpoint. It has no fallback, because its caller has asked for just that.
func (r *Runner) thenStop(ctx context.Context, req *api.CheckpointRequest, p Progress) (*api.Event, error) {
	var deadline time.Time
	if by := req.GetFinishByUnixNs(); by != 0 {
		deadline = time.Now().Add(r.Clock.Until(time.Unix(0, by)))
	}
	taken, _, err := r.saveAndStop(ctx, order{req: req, then: thenRest, watch: until(deadline), progress: p})
	if err != nil {
		return nil, err
	}
	return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: taken}}, nil
}

// Relocate takes a final checkpoint of a cluster, and places its guests anew. The old ones stay paused until the nodes
// have verified the restart, and otherwise go on. It returns the checkpoint of the restart, or one that is not
// Stopped if a restart lacks a base image.
func (r *Runner) Relocate(ctx context.Context, cluster string, p Progress) (*api.Checkpoint, error) {
	req := &api.CheckpointRequest{Cluster: cluster, ThenStop: true}
	for ladder := (life.Ladder{}); ; {
		if err := r.admit(ctx, cluster); err != nil {
			return nil, err
		}
		rung := ladder.Next(life.Outlook{})
		o := order{req: req, ordinary: rung.Ordinary, then: thenMove, watch: until(time.Time{}), progress: p}
		taken, touched, err := r.saveAndStop(ctx, o)
		if _, again := ladder.Failed(rung, err, 0); !again || touched || ctx.Err() != nil {
			return taken, err
		}
		r.Logger.Warn("moving a cluster without a final checkpoint", "cluster", cluster, "reason", err)
	}
}

// Parking asks to save a cluster from a node that is about to leave.
type Parking struct {
	Cluster, Node string
	Needed        func(store.Cluster) bool // reports whether the cluster still depends on the node
	Deadline      time.Time                // when the guests run again, unless the checkpoint is committed
	Watch         Watch                    // optional; it takes the place of Deadline
	Transient     bool
	Ordinary      bool // the guests run on after the cut, which may succeed where a barrier has not
}

// Park takes a final checkpoint of a cluster, stops it, and leaves it waiting. It stops the guests even if they have
// run since the cut, because the node would end some of them. They go on only if the checkpoint could not be restarted.
//
// On error: the class is busy if the cluster has to wait for its turn, or has left the node meanwhile.
func (r *Runner) Park(ctx context.Context, parking Parking, p Progress) (*api.Checkpoint, error) {
	c, err := r.Store.Cluster(ctx, parking.Cluster)
	if err != nil {
		return nil, err
	}
	if c.AtRest() || !parking.Needed(c) {
		return nil, fault.New(fault.Busy, "cluster %s %w", c.Name, life.ErrChanged)
	}
	if err := r.admit(ctx, c.Name); err != nil {
		return nil, err
	}
	if parking.Watch == nil {
		parking.Watch = until(parking.Deadline)
	}
	taken, _, err := r.saveAndStop(ctx, order{
		req:      &api.CheckpointRequest{Cluster: c.Name, ThenStop: true, Transient: parking.Transient},
		ordinary: parking.Ordinary, then: thenWait, node: parking.Node,
		needs: life.Unchanged(c), watch: parking.Watch, progress: p,
	})
	return taken, err
}

// Move ends the guests of a cluster and places them anew, from its newest checkpoint. It uses none that is
// older than oldest, which must be of the present incarnation.
func (r *Runner) Move(ctx context.Context, cluster string, oldest uint64, p Progress) (*api.Event, error) {
	c, err := r.Store.Cluster(ctx, cluster)
	if err != nil {
		return nil, err
	}
	if c.Since >= oldest {
		return nil, fault.New(fault.Busy, "cluster %s %w", cluster, life.ErrChanged)
	}
	o, err := r.replacing(c, &api.RestartRequest{}, p)
	if err != nil {
		return nil, err
	}
	o.search.oldest = oldest
	result, err := r.perform(ctx, commanded(store.Restart, cluster, "").provided(life.Present(c.Since)), o)
	if err != nil {
		return nil, err
	}
	return o.arrive(ctx, result)
}
