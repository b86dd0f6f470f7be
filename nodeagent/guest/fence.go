package guest

import (
	"context"
	"maps"
	"slices"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// Enter admits a coordinator's call that creates, releases or destroys guests, and waits for the
// cluster's turn. The caller must call leave to end the turn.
func (h *Host) Enter(ctx context.Context, name string, f *api.Fence) (c *Cluster, leave func(), err error) {
	if c, err = h.Fence(ctx, name, f); err != nil {
		return nil, nil, err
	}
	if err := c.TakeTurn(ctx); err != nil {
		return nil, nil, err
	}
	// The coordinator may have been deposed while the call was waiting.
	if _, err := h.Fence(ctx, name, f); err != nil {
		c.EndTurn()
		return nil, nil, err
	}
	return c, c.EndTurn, nil
}

// Fence admits a call on a cluster, or refuses it if its coordinator was deposed. Tokens can only
// be compared within one store (etcd). A call with a new store retires the previous one, and
// coordinators of a retired store are refused from then on.
func (h *Host) Fence(ctx context.Context, name string, f *api.Fence) (*Cluster, error) {
	if err := CheckName("cluster", name); err != nil {
		return nil, err
	}
	if f.GetToken() == 0 || f.GetStore() == 0 {
		return nil, fault.New(fault.Invalid, "fence: token or store missing")
	}
	h.mu.Lock()
	c, ok := h.clusters[name]
	if !ok {
		c = h.newCluster(journal.Cluster{Name: name})
		h.clusters[name] = c
	}
	h.mu.Unlock()

	newer, err := c.admit(f)
	if err != nil || newer == nil {
		return c, err
	}
	// The member must know the new token before this call has any effect (Member.Fence).
	return c, newer(ctx)
}

// admit compares f with the newest fence that the cluster has seen. If f is newer, admit journals
// it and returns a function that passes it on to the cluster's member in rounds.
func (c *Cluster) admit(f *api.Fence) (tell func(context.Context) error, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	rec := c.rec
	switch {
	case slices.Contains(rec.RetiredStores, f.Store):
		return nil, fault.New(fault.Stale, "the coordinator uses an etcd store that was replaced (store %x)", f.Store)
	case rec.Store == f.Store && f.Token < rec.Fence:
		return nil, fault.New(fault.Stale, "coordinator was deposed (token %d, newest %d)", f.Token, rec.Fence)
	case rec.Store == f.Store && f.Token == rec.Fence:
		return nil, nil
	case rec.Store != 0 && rec.Store != f.Store:
		rec.RetiredStores = append(slices.Clone(rec.RetiredStores), rec.Store)
	}
	rec.Store, rec.Fence = f.Store, f.Token
	if err := c.journal.PutCluster(rec); err != nil {
		return nil, err
	}
	c.rec = rec
	if !c.state.hasMember() {
		return nil, nil
	}
	r, token := c.rounds, tokenOf(rec, f)
	return func(ctx context.Context) error { return r.Fence(ctx, token) }, nil
}

// Token returns the token by which rounds know the coordinator of an admitted call.
func (c *Cluster) Token(f *api.Fence) round.Token { return tokenOf(c.Record(), f) }

// tokenOf makes the tokens of successive stores comparable: those of a later store are larger. A
// token is an etcd revision, which stays far below 2^48.
func tokenOf(rec journal.Cluster, f *api.Fence) round.Token {
	return round.Token(uint64(len(rec.RetiredStores))<<48 | f.Token&(1<<48-1))
}

// NewestFences returns, for each store, the newest fence that this node has admitted.
func (h *Host) NewestFences() []*api.Fence {
	newest := map[uint64]uint64{}
	for _, c := range h.Clusters() {
		rec := c.Record()
		newest[rec.Store] = max(newest[rec.Store], rec.Fence)
	}
	delete(newest, 0) // clusters without a fence so far
	out := make([]*api.Fence, 0, len(newest))
	for _, s := range slices.Sorted(maps.Keys(newest)) {
		out = append(out, &api.Fence{Store: s, Token: newest[s]})
	}
	return out
}
