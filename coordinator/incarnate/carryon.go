package incarnate

import (
	"context"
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

// standing asks the nodes how far the guests of the latest attempt have come.
// While a node holds its lease but does not answer, it asks again, for at most patience.
func (r *Raise) standing(ctx context.Context, patience time.Duration) (standing, error) {
	c, err := r.Store.Cluster(ctx, r.Into)
	if err != nil {
		return notMade, err
	}
	now, sure, begun := notMade, false, time.Now()
	err = wait.Until(ctx, inventory.Pause, func() (bool, error) {
		seen, err := r.Nodes.InventoryOf(ctx, c.AssignedNodes())
		if err != nil {
			return false, err
		}
		now, sure = standingOf(seen, c, r.Epoch())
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

// Resume takes over what another leader has stored for the operation.
func (r *Raise) Resume(op store.Operation, in Intent) {
	r.phase, r.op, r.before, r.incarnation = Recorded, op.ID, in.Before, r.Incarnation(op.Cluster, in.Epoch)
	if r.unreleased = !in.Touched; in.Touched {
		r.phase = Touched
	}
	r.lazy = r.MayBeLazy()
	r.Automatic, r.FallsBack, r.AnyVendor = op.By == history.Automatic, in.FallsBack, in.AnyVendor
}

// CarryOn completes the attempt of another leader, if the nodes have created every guest. Otherwise it returns false,
// and the caller has to make a plan and run it.
//
// Preconditions: Resume was called.
func (r *Raise) CarryOn(ctx context.Context) (done bool, err error) {
	// No guest exists before the phase Touched, but the next plan must not take a slow node for lost either.
	now, err := r.standing(ctx, 2*r.LeaseTTL)
	if err != nil {
		return false, err
	}
	log := r.Logger.With("cluster", r.Into, "operation", r.op, "epoch", r.Epoch())
	if r.phase == Touched && now >= allMade {
		// Release even guests that already run: their clocks are stepped while the gates are closed.
		switch err := r.releaseMade(ctx); {
		case err == nil:
			log.Info("all guests of the operation exist and run")
			return true, r.Succeed()
		case now == allRun:
			return false, fmt.Errorf("release guests that run: %w", err) // and retry: guests that run must not be ended
		default:
			log.Warn("cannot release the guests that were created; creating them again", "error", err)
		}
	}
	log.Warn("operation begins again")
	return false, nil
}

// releaseMade releases the guests that the previous coordinator created. It changes nothing
// for guests that it had released as well.
func (r *Raise) releaseMade(ctx context.Context) error {
	c, err := r.Store.Cluster(ctx, r.Into)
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
	_, err = r.release(ctx, nodes)
	return err
}
