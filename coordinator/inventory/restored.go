package inventory

import (
	"context"
	"errors"
	"fmt"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// checkRestored compares the fences that a node has obeyed with the fence of this term. A
// newer fence of the same store normally belongs to a later leader. If there is no later
// leader, the store was restored to an earlier state, for example from an etcd snapshot,
// and the fence was issued in the time that was lost. Every node would then refuse this
// leader and its successors as deposed. The store therefore gets a new identity. Nodes
// treat it as a new store, obey its leaders, and no longer obey any leader of the old one.
func (r *Registry) checkRestored(ctx context.Context, node string, fences []*api.Fence) error {
	var newest uint64
	for _, f := range fences {
		if f.GetStore() == r.cfg.Term.Fence().Store {
			newest = max(newest, f.GetToken())
		}
	}
	if newest <= r.cfg.Term.Fence().Token {
		return nil
	}
	// Only the current leader can renew the store. A deposed leader is refused here.
	err := r.cfg.Store.Renew(ctx, r.cfg.Term.Fence())
	if errors.Is(err, store.ErrFenced) {
		return fmt.Errorf("register node %s: %w", node, err)
	}
	if err != nil {
		return fmt.Errorf("renew the identity of the store: %w", err)
	}
	r.cfg.Logger.Error("the store was restored to an earlier state, as from an etcd snapshot; it now has a new identity, and all changes since that state are lost; compare the output of fermata cluster list with the guests that run",
		"node", node, "fence", r.cfg.Term.Fence().Token, "newest-fence-of-node", newest, "store", fmt.Sprintf("%x", r.cfg.Term.Fence().Store))
	return fault.New(fault.Unavailable, "the store was restored to an earlier state; the coordinator is taking it over with a new identity")
}
