package operation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/fault"
	"fermata/protocol/outside"
	"fermata/protocol/tier"
)

// This file lets a restart use transient checkpoints.

// crashesAgain is the time after a recovery in which a failure of its guests is blamed on their checkpoint.
const crashesAgain = time.Minute

// addTransient adds the epochs of a cluster's transient checkpoints to those of the stable ones. A checkpoint that
// has both levels counts as stable, because the tiers are about to drop it.
func (s *search) addTransient(c store.Cluster, stable []uint64) []uint64 {
	s.transient = map[uint64]tier.Checkpoint{}
	for _, k := range c.Tier.All() {
		if !slices.Contains(stable, k.Epoch) {
			s.transient[k.Epoch], stable = k, append(stable, k.Epoch)
		}
	}
	slices.Sort(stable)
	slices.Reverse(stable)
	return stable
}

// passOver leaves out the candidates that lead to the crash of the last recovery, if there are others.
func (s *search) passOver() {
	i := slices.IndexFunc(s.left, func(epoch uint64) bool { return epoch < s.doomed })
	if i <= 0 {
		return
	}
	s.left = s.left[i:]
	s.skipped = append(s.skipped, fmt.Sprintf(
		"%s and later ones: the guests have failed again soon after a restart from it",
		manifest.Round{Cluster: s.cluster, Epoch: s.doomed}))
}

// fallsBack reports whether a recovery may pass over the checkpoint of the one before. Transient checkpoints follow
// each other so closely that the newest is likely to contain the cause of a failure. A cluster whose frames wait until
// they are durable has been promised that no recovery undoes them.
func fallsBack(c store.Cluster) bool {
	s, err := spec.Stored(c.Name, c.Spec)
	return err == nil && s.Policies.Checkpoint.Transient != spec.Never && !s.Has(outside.Hold)
}

// doomed returns the checkpoint from which the last recovery has restarted a cluster, if that seems to contain the
// cause of the failure, and otherwise 0.
func (r *Runner) doomed(c store.Cluster) uint64 {
	lost := slices.ContainsFunc(c.AssignedNodes(), func(node string) bool { return r.Nodes.Lost(node) != nil })
	if !fallsBack(c) || lost ||
		c.Recovery.Attempts == 0 || c.Lineage.Begun.IsZero() || c.Recovery.Noticed.Sub(c.Lineage.Begun) > crashesAgain {
		return 0
	}
	return c.Lineage.Origin
}

// lostWork returns for how long the guests have run beyond a checkpoint, at most. They may have begun from it. An
// operator's restart reports that only if the cluster has transient checkpoints.
func (s *search) lostWork(epoch uint64, taken, now time.Time) time.Duration {
	c := s.record
	if !s.up.Automatic && (len(c.Tier.Partners) == 0 || c.Lineage.Begun.IsZero()) {
		return 0
	}
	if c.Recovery.Phase != store.Healthy {
		now = c.Recovery.Noticed
	}
	if epoch < c.Lineage.Origin { // the work of earlier incarnations is lost, too
		return max(now.Sub(taken), 0)
	}
	return max(min(now.Sub(taken), now.Sub(c.Lineage.Begun)), 0)
}

// givenUp returns a warning if a restart from the checkpoint that an operator has named drops transient ones.
func (s *search) givenUp() []string {
	var ids []string
	for _, epoch := range slices.Sorted(maps.Keys(s.transient)) {
		if s.named != 0 && epoch > s.named {
			ids = append(ids, manifest.Round{Cluster: s.cluster, Epoch: epoch}.String())
		}
	}
	if len(ids) == 0 {
		return nil
	}
	return []string{"this gives up transient checkpoints that were not drained: " + strings.Join(ids, ", ")}
}

// explainMissing adds a hint to an error that has not found a checkpoint in the repository, because it is transient.
func (r *Runner) explainMissing(ctx context.Context, cluster string, epoch uint64, err error) error {
	if fault.ClassOf(err) != fault.NotFound {
		return err
	}
	c, _ := r.Store.Outline(ctx, cluster) // without it, there is no hint
	if _, transient := c.Tier.Find(epoch); transient {
		return fault.WithHint(err, "it is transient; make the newest one stable with fermata checkpoints drain "+cluster)
	}
	return err
}

// releaseStable makes sure that no transient checkpoint needs a stable one that is about to be deleted.
func (r *Runner) releaseStable(ctx context.Context, cluster string, epoch uint64) error {
	c, err := r.Store.Outline(ctx, cluster)
	if err == nil && !c.Tier.Retains(epoch) {
		return nil
	}
	id := manifest.Round{Cluster: cluster, Epoch: epoch}
	if _, transient := c.Tier.Find(epoch); !transient && c.Tier.Needs(epoch) {
		if all, err := r.Archive.Epochs(ctx, cluster); err == nil && !slices.Contains(all, epoch) {
			return fault.New(fault.NotFound, "checkpoint %s: not found", id)
		}
	}
	err = r.Term.Surely(ctx, func(ctx context.Context) error {
		return r.Store.UpdateCluster(ctx, r.Term.Fence(), cluster, func(c *store.Cluster) error {
			if _, transient := c.Tier.Find(epoch); transient {
				return fault.New(fault.Invalid, "checkpoint %s is transient; newer ones replace it by themselves", id)
			}
			if c.Tier.Needs(epoch) {
				return fault.WithHint(fault.New(fault.Busy, "transient checkpoints build on checkpoint %s", id),
					"take a newer one with fermata checkpoint "+cluster)
			}
			c.Tier.Ledger = c.Tier.Deleting(epoch)
			return nil
		})
	})
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	return err
}

// stillNeeded implements archive.Needed.
func (r *Runner) stillNeeded(ctx context.Context, cluster string, epoch uint64) bool {
	c, err := r.Store.Outline(ctx, cluster)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return true
	}
	return c.Tier.Draining.Epoch == epoch || c.Trickle.Epoch == epoch || r.leader.Holds().Needed(ctx, cluster, epoch)
}
