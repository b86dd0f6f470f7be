package lifecycle

import (
	"context"
	"errors"
	"fmt"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// Destroy ends all guests of the cluster on this node and frees their processes, memory, files and
// ports. It also removes partly created guests. It is idempotent.
func (k *Keeper) Destroy(ctx context.Context, req *api.DestroyGuestsRequest) error {
	c, leave, err := k.Host.Enter(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return err
	}
	defer leave()
	defer k.Host.Tell()
	return k.end(ctx, c)
}

// end ends the cluster's rounds, and then its guests.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) end(ctx context.Context, c *guest.Cluster) error {
	k.doom(ctx, c)
	return k.destroy(ctx, c, c.EndRounds(ctx))
}

// doom keeps rounds and injected faults from resuming guests that are about to end. Its result is that of
// Cluster.Doom.
func (k *Keeper) doom(ctx context.Context, c *guest.Cluster) bool {
	k.Faults.Halt(c) // the end of a fault may be waiting for the round
	return c.Doom(ctx)
}

// destroy destroys the cluster's guests. ended is the error with which the cluster's rounds have
// ended.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) destroy(ctx context.Context, c *guest.Cluster, ended error) error {
	if ended != nil {
		k.Host.Log.Warn("round did not end in time", "cluster", c.Name, "error", ended)
		for _, g := range c.Guests() {
			if err := ownerOf(g.Spec).handBack(ctx, g.Machine); err != nil {
				k.Host.Log.Error("cannot resume an adopted guest", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
			}
		}
	}
	if err := c.Update(func(rec *journal.Cluster) { rec.Released = false }); err != nil {
		return errors.Join(err, endPaused(ctx, c))
	}
	c.Reset()
	k.Faults.End(ctx, c, nil)
	defer k.Wire.TryFence()
	var errs []error
	for _, g := range c.All() {
		if err := k.destroyGuest(ctx, c, g); err != nil {
			errs = append(errs, fmt.Errorf("destroy guest %s: %w", g.Spec.Name, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return k.Wire.LeaveCluster(c)
}

// endPaused ends the QEMUs of guests that cannot be destroyed in order, and that no round will resume any more. The
// cluster may go on elsewhere from their checkpoint.
func endPaused(ctx context.Context, c *guest.Cluster) error {
	var errs []error
	for _, g := range c.Guests() {
		asking, cancel := context.WithTimeout(ctx, attachBudget)
		if paused, _ := g.Machine.StillPaused(asking); paused { // otherwise the guest stays as it is
			errs = append(errs, ownerOf(g.Spec).end(ctx, g.Machine))
		}
		cancel()
	}
	return errors.Join(errs...)
}

// destroyGuest removes a guest, whether it is complete or not. It only detaches from an adopted
// guest. The journal record is removed last, so that destroyGuest can be repeated after an error.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) destroyGuest(ctx context.Context, c *guest.Cluster, g *guest.Guest) error {
	g.Unwatch()
	c.SetAside(g)
	g.CloseTool()
	g.CloseHooks()
	if err := g.Pages().Close(); err != nil { // that must not keep the guest alive
		k.Host.Log.Error("cannot end the tracking of writes", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
	}
	attaching, cancel := context.WithTimeout(ctx, attachBudget) // the next try finds out if the process has ended
	defer cancel()
	switch err := g.Attach(attaching); {
	case errors.Is(err, vmm.ErrGone):
		k.Jail.release(c.Name, g.Spec)
	case err != nil:
		return err
	default:
		// A QEMU that hangs must not prevent its own release.
		if err := ownerOf(g.Spec).leave(ctx, g.Machine); err != nil {
			k.Host.Log.Warn("bitmaps or exports may remain in an adopted QEMU; adopt and release it again to remove them",
				"cluster", c.Name, "guest", g.Spec.Name, "error", err)
		}
		if err := ownerOf(g.Spec).end(ctx, g.Machine); err != nil {
			return err
		}
	}
	if err := k.Wire.LeaveGuest(g); err != nil {
		return err
	}
	if err := k.Host.RemoveFiles(c.Name, g.Spec.Name); err != nil {
		return err
	}
	if err := k.Jobs.RemoveGuest(g.Spec.Job, k.Host.MemoryPath(c.Name, g.Spec.Name)); err != nil {
		return err
	}
	k.Lazy.Forget(ctx)
	if err := k.Host.Journal.DeleteGuest(c.Name, g.Spec.Name); err != nil {
		return err
	}
	c.Forget(g)
	return g.Detach()
}

// EndOlder destroys the guests of a cluster whose incarnation began before the epoch in the order.
// The cluster has been restarted elsewhere since, and must not run twice. EndOlder is idempotent.
func (k *Keeper) EndOlder(ctx context.Context, s *api.SupersededIncarnation) error {
	if s.GetBeforeEpoch() == 0 {
		return fault.New(fault.Invalid, "order to end guests of cluster %s: epoch missing", s.GetCluster())
	}
	c, leave, err := k.Host.Enter(ctx, s.GetCluster(), s.GetFence())
	if err != nil {
		return err
	}
	defer leave()
	guests := c.All()
	older := 0
	for _, g := range guests {
		if g.Epoch < s.BeforeEpoch {
			older++
			k.Host.Log.Warn("destroying a guest of a superseded incarnation", "cluster", c.Name, "guest", g.Spec.Name,
				"epoch", g.Epoch, "cluster-epoch", s.BeforeEpoch)
		}
	}
	switch {
	case older == 0:
		return nil
	case older == len(guests):
		defer k.Host.Tell()
		return k.end(ctx, c)
	}
	// A new incarnation only starts when all guests of the previous one are gone. So the older
	// guests here are leftovers whose removal failed.
	var errs []error
	for _, g := range guests {
		if g.Epoch < s.BeforeEpoch {
			errs = append(errs, k.destroyGuest(ctx, c, g))
		}
	}
	k.Host.Tell()
	return errors.Join(errs...)
}
