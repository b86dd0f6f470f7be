package operation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// standing is how far the guests of a start or restart have come.
type standing int

const (
	notMade standing = iota // some guests do not exist, or are not known to
	allMade                 // every guest exists, but some are not running yet
	allRun                  // every guest is running
)

// standing asks the nodes how far a cluster's incarnation has come that began in this epoch.
// While a node holds its lease but does not answer, it asks again, for at most patience.
func (r *Runner) standing(ctx context.Context, cluster string, epoch uint64, patience time.Duration) (standing, error) {
	c, err := r.Store.Cluster(ctx, cluster)
	if err != nil {
		return notMade, err
	}
	now, sure, begun := notMade, false, time.Now()
	err = wait.Until(ctx, inventory.Pause, func() (bool, error) {
		seen, err := r.Nodes.InventoryOf(ctx, c.AssignedNodes())
		if err != nil {
			return false, err
		}
		now, sure = standingOf(seen, c, epoch)
		return sure || time.Since(begun) > patience, nil
	})
	return now, err
}

// standingOf determines from an inventory how far the guests have come. sure is false if a
// node that is believed alive has not answered.
func standingOf(s inventory.Nodes, c store.Cluster, epoch uint64) (now standing, sure bool) {
	now, sure = allRun, true
	for guest, node := range c.Assignments {
		if v := s.Find(node); v != nil && v.Alive && !v.Answered {
			sure = false
		}
		at := notMade
		for _, g := range s.Guests(c.Name) {
			if g.GetName() != guest || g.GetNode() != node || g.GetEpoch() != epoch {
				continue
			}
			switch g.GetState() {
			case api.GuestState_GUEST_STATE_RUNNING:
				at = allRun
			case api.GuestState_GUEST_STATE_PAUSED:
				at = allMade
			case api.GuestState_GUEST_STATE_DEAD:
				if g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF { // it needs no release
					at = allRun
				}
			}
		}
		now = min(now, at)
	}
	if len(c.Assignments) == 0 {
		now = notMade
	}
	return now, sure
}

// resume takes over the state that another leader has stored for the operation.
func (r *raising) resume(rec store.Operation, in intent) {
	r.op, r.incarnation, r.before, r.touched = rec.ID, r.incarnationOf(rec.Cluster, in.Epoch), in.Before, in.Touched
	r.automatic = rec.By == history.Automatic
}

// carryOn completes a start or restart that another leader left unfinished. If the nodes
// have created every guest, it releases them. Otherwise it calls again, which begins the
// operation from the start.
//
// Preconditions: resume was called.
func (r *raising) carryOn(ctx context.Context, again func(context.Context) error) error {
	id, epoch := r.op, r.incarnation.Epoch
	// Do not take guests for lost because their node is slow to answer.
	now, err := r.standing(ctx, r.cluster, epoch, 2*r.LeaseTTL)
	if err != nil {
		return err
	}
	if now >= allMade {
		// Release even guests that already run: their clocks are stepped while the gates
		// are closed.
		switch err := r.releaseMade(ctx); {
		case err == nil:
			now = allRun
		case now == allRun:
			return fmt.Errorf("release guests that run: %w", err) // and retry: guests that run must not be ended
		default:
			r.Logger.Warn("cannot release the guests that were created; creating them again", "cluster", r.cluster, "epoch", epoch, "error", err)
			now = notMade
		}
	}
	if now == allRun {
		r.Logger.Info("all guests of the operation exist and run", "cluster", r.cluster, "operation", id, "epoch", epoch)
		return r.succeed()
	}
	r.Logger.Warn("operation begins again", "cluster", r.cluster, "operation", id, "epoch", epoch)
	if err = again(ctx); err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if _, runs, lookErr := r.lookUp(ctx, r.cluster); runs || lookErr != nil {
		return errors.Join(err, lookErr)
	}
	// The cluster's record says how the cluster was left.
	r.Logger.Error("operation that was begun again has failed", "cluster", r.cluster, "operation", id, "error", err)
	return nil
}

// releaseMade releases the guests that the previous coordinator created. It changes nothing
// for guests that it had released as well.
func (r *raising) releaseMade(ctx context.Context) error {
	c, err := r.Store.Cluster(ctx, r.cluster)
	if err != nil {
		return err
	}
	infos, err := r.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return err
	}
	var nodes []deploy.Node
	for _, info := range infos {
		nodes = append(nodes, deploy.NodeOf(info))
	}
	_, err = r.release(ctx, r.incarnation, nodes, r.stepClock, quiet)
	return err
}
