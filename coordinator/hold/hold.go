// Package hold decides when the hold of a start or restart on its packs ends. Guests with lazy disks
// or lazy memory still read those packs after the operation has ended.
package hold

import (
	"context"
	"slices"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Pauses between two questions to the nodes. A late release only delays pruning.
const (
	firstPause   = 250 * time.Millisecond
	longestPause = 10 * time.Second
)

// Holds are the holds of all clusters during one term. All fields are required.
type Holds struct {
	Term    *term.Term
	Store   store.Store
	Nodes   *inventory.Registry
	Archive *archive.Archive
}

// Needed reports whether guests of the incarnation that began in epoch may still read from the
// repository. In doubt, it reports true.
//
// Preconditions: nobody is creating guests of that incarnation.
func (h Holds) Needed(ctx context.Context, cluster string, epoch uint64) bool {
	return h.needed(ctx, cluster, epoch, true)
}

// needed is Needed. lazyMemory is false if the guests are known to have none.
func (h Holds) needed(ctx context.Context, cluster string, epoch uint64, lazyMemory bool) bool {
	c, err := h.Store.Cluster(ctx, cluster)
	if ctx.Err() != nil || err != nil && fault.ClassOf(err) != fault.NotFound {
		return true
	}
	if err == nil && c.Since == epoch && !lazyMemory && !hasDisks(c) {
		return false
	}
	if life.Of(c) == life.Starting && c.Since != epoch {
		return true // a rollback that fails early returns to the incarnation before
	}
	current := err == nil && c.Since == epoch && life.MayHaveGuests(c)
	var seen inventory.Nodes
	if err == nil {
		seen, err = h.Nodes.InventoryOf(ctx, h.Nodes.NodesOf(c))
	} else { // the store was lost, so the nodes may not have registered their guests yet
		seen, err = h.Nodes.Inventory(ctx)
	}
	if err != nil {
		return true
	}
	for _, name := range c.Assignments {
		if node := seen.Find(name); current && (node == nil || !node.Answered) {
			return true
		}
	}
	return slices.ContainsFunc(seen.Guests(cluster), func(g *api.GuestStatus) bool {
		return g.GetEpoch() == epoch && (g.GetDiskMissingBytes() > 0 || g.GetMemory().GetMissingBytes() > 0)
	})
}

func hasDisks(c store.Cluster) bool {
	s, err := spec.Stored(c.Name, c.Spec)
	return err != nil || slices.ContainsFunc(s.GuestSpecs(), func(g *api.GuestSpec) bool { return len(g.GetDisks()) > 0 })
}

// Release releases the hold of an incarnation whose guests have been created: at once if they do not
// need it, and otherwise in the background. They must have no lazy memory.
func (h Holds) Release(cluster string, epoch uint64) {
	if !h.try(cluster, epoch, false) {
		h.watch(cluster, epoch)
	}
}

// ReleaseLazy is Release for guests that may have lazy memory.
func (h Holds) ReleaseLazy(cluster string, epoch uint64) {
	if !h.try(cluster, epoch, true) {
		h.watch(cluster, epoch)
	}
}

func (h Holds) try(cluster string, epoch uint64, lazyMemory bool) (released bool) {
	ctx := h.Term.Context()
	if h.needed(ctx, cluster, epoch, lazyMemory) {
		return false
	}
	h.Archive.LetGo(context.WithoutCancel(ctx), cluster, epoch)
	return true
}

func (h Holds) watch(cluster string, epoch uint64) {
	h.Term.Go(func() { // if the term ends first, the successor calls Adopt
		_ = wait.Backoff(h.Term.Context(), firstPause, longestPause, func() (bool, error) { return h.try(cluster, epoch, true), nil })
	})
}

// Adopt takes over the holds that an earlier leader may have left. The recovery of a start or
// restart releases its own.
func (h Holds) Adopt(ctx context.Context) error {
	return h.Term.Surely(ctx, func(ctx context.Context) error {
		clusters, err := h.Store.Clusters(ctx)
		for _, c := range clusters {
			if c.Since != 0 && life.Of(c) != life.Starting && (hasDisks(c) || c.ShouldRun()) {
				h.watch(c.Name, c.Since)
			}
		}
		return err
	})
}
