package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
	"fermata/vmm/guestagent"
)

// releaseRetry is the time between two attempts to resume guests that were released before the
// agent started.
const releaseRetry = 5 * time.Second

// Release starts the cluster's guests and opens their ingress. Frames that were held for them are
// then delivered in order, beginning with those recorded in the checkpoint. Release is idempotent:
// once all guests run, a repeated or late call changes nothing.
func (k *Keeper) Release(ctx context.Context, req *api.ReleaseGuestsRequest) error {
	c, leave, err := k.Host.Enter(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return err
	}
	defer leave()
	if len(c.Residents()) == 0 {
		return fault.New(fault.NotFound, "cluster %s has no guests on node %s", c.Name, k.Host.Node)
	}
	// Before the release is journalled, because Rewire injects recorded frames only into clusters
	// that are not released.
	if err := k.Wire.Rewire(c); err != nil {
		return k.Wire.Blame(c.Wired, err)
	}
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeRelease); err != nil {
		return err
	}
	return k.release(ctx, c)
}

// release journals the release of a cluster and lets its guests run.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) release(ctx context.Context, c *guest.Cluster) error {
	// If this agent dies below, the next one finds the release in the journal and resumes all
	// guests.
	if err := c.Update(func(rec *journal.Cluster) { rec.Released = true }); err != nil {
		return err
	}
	defer k.Host.Tell()
	return k.letRun(ctx, c)
}

// clockBudget bounds how long QEMU's guest agents may take to set the clocks.
const clockBudget = 10 * time.Second

// StepClocks starts the cluster's guests, with their ingress still closed, and sets their clocks to
// this node's time. The reply lists the guests whose clock could not be set, with the reason. They
// keep running with their old time.
//
// Preconditions: the guests were created and not released.
func (k *Keeper) StepClocks(ctx context.Context, req *api.StepClocksRequest) (*api.StepClocksReply, error) {
	c, leave, err := k.Host.Enter(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return nil, err
	}
	defer leave()
	guests := c.Guests()
	switch {
	case len(c.Residents()) == 0:
		return nil, fault.New(fault.NotFound, "cluster %s has no guests on node %s", c.Name, k.Host.Node)
	case c.Record().Released: // a repeated call; released guests set their own clocks
		return &api.StepClocksReply{}, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, clockBudget, fault.New(fault.Deadline, "no answer within %s", clockBudget))
	defer cancel()
	failed := make([]string, len(guests))
	var g errgroup.Group
	for i, guest := range guests {
		g.Go(func() error {
			if err := guest.Machine.Continue(ctx); err != nil {
				return err
			}
			if err := stepClock(ctx, guest); err != nil {
				k.Host.Log.Warn("cannot set the guest's clock", "cluster", c.Name, "guest", guest.Spec.Name, "error", err)
				failed[i] = fmt.Sprintf("%s: %s", guest.Spec.Name, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return &api.StepClocksReply{Failed: slices.DeleteFunc(failed, func(s string) bool { return s == "" })}, nil
}

func stepClock(ctx context.Context, g *guest.Guest) error {
	if err := g.Hooks.Thaw(ctx); err != nil {
		return err
	}
	return guestagent.Agent(g.Machine.DialAgent).SetClock(ctx)
}

// letRun resumes all guests of a released cluster and opens their ingress. If one fails, it still
// tries the others. Once all of them have been resumed it does nothing, because from then on a
// guest is only paused for a round.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) letRun(ctx context.Context, c *guest.Cluster) error {
	if c.Running() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, guest.ResumeBudget)
	defer cancel()
	guests := c.Guests()
	errs := make([]error, len(guests))
	var wg sync.WaitGroup
	for i, g := range guests {
		wg.Go(func() {
			resume := func(ctx context.Context) error {
				if err := g.TakeTurn(ctx); err != nil {
					return err
				}
				defer g.EndTurn()
				if g.Held() { // by a fault of an earlier agent
					return nil
				}
				k.Wire.Refill(ctx, g)
				return k.Host.Continue(ctx, g)
			}
			if errs[i] = k.Lazy.UnlessDamaged(ctx, g, resume); errs[i] != nil {
				return
			}
			errs[i] = k.Wire.Ungate(g)
			g.Hooks.After()
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	c.SetRunning()
	for _, g := range guests {
		wire.DropRecorded(g)
	}
	return nil
}

// FinishReleases keeps trying to resume the guests that were released before this agent started,
// until all of them run or ctx ends.
func (k *Keeper) FinishReleases(ctx context.Context) {
	_ = wait.Until(ctx, releaseRetry, func() (bool, error) {
		left := false
		for _, c := range k.Host.Clusters() {
			if !c.Record().Released || c.Running() || len(c.Residents()) == 0 {
				continue
			}
			if err := k.finishRelease(ctx, c); err != nil {
				left = true
				k.Host.Log.Error("cannot resume released guests", "cluster", c.Name, "error", err)
			}
		}
		return !left, nil
	})
}

func (k *Keeper) finishRelease(ctx context.Context, c *guest.Cluster) error {
	if err := c.TakeTurn(ctx); err != nil {
		return err
	}
	defer c.EndTurn()
	if !c.Record().Released {
		return nil // the guests were destroyed meanwhile
	}
	return k.letRun(ctx, c)
}
