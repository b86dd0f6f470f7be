package tiers

import (
	"context"
	"errors"
	"maps"
	"slices"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/tier"
)

// ErrNoPartner says that a node has nowhere to keep the second copy.
var ErrNoPartner = errors.New("no partner")

// moreSpares is how many more nodes than needed are asked whether they can be partners.
const moreSpares = 4

// Partners returns the partner of each member of a round. A batch job uses only the nodes of its guests, because
// others belong to other jobs.
//
// On error: the class is invalid if a member has no tier, and unavailable if it has no partner.
func (t *Tiers) Partners(
	ctx context.Context, c store.Cluster, members []*api.NodeInfo,
) (map[string]*api.TierHolder, error) {
	for _, n := range members {
		if problem := n.GetTier().GetProblem(); problem != "" {
			return nil, fault.New(fault.Unavailable, "node %s cannot use its %s", n.GetName(), problem)
		}
		if !n.GetTier().Usable() {
			return nil, fault.WithHint(fault.New(fault.Invalid, "node %s has no tier", n.GetName()),
				"set tier in the configuration of its agent")
		}
	}
	spare, err := t.former(ctx, c)
	if err != nil {
		return nil, err
	}
	before := c.Tier.Partners
	if len(c.Tier.Kept) == 0 && c.Tier.Draining.Epoch == 0 { // they hold nothing, so members can form pairs again
		before = nil
	}
	names, lonely := tier.Partners(nodesOf(members), nodesOf(spare), before)
	if len(lonely) > 0 && !store.IsJobCluster(c.Name) {
		more, err := t.others(ctx, members[0].GetTier().GetFailureGroup(), len(lonely))
		if err != nil {
			return nil, err
		}
		spare = append(spare, more...)
		names, lonely = tier.Partners(nodesOf(members), nodesOf(spare), before)
	}
	if len(lonely) > 0 {
		return nil, fault.New(fault.Unavailable,
			"node %s has %w: no node in another failure group has a tier that it can use", lonely[0], ErrNoPartner)
	}
	more, err := t.outlastCordons(ctx, c, members, spare, names)
	if err != nil {
		return nil, err
	}
	holders := map[string]*api.TierHolder{}
	for _, n := range slices.Concat(members, spare, more) {
		holders[n.GetName()] = holderOf(n)
	}
	partners := make(map[string]*api.TierHolder, len(names))
	for member, partner := range names {
		partners[member] = holders[partner]
	}
	return partners, nil
}

// outlastCordons changes the partners of cordoned members who have each other, because both copies may be about to
// leave. It returns the further nodes that it has considered.
func (t *Tiers) outlastCordons(
	ctx context.Context, c store.Cluster, members, spare []*api.NodeInfo, partners map[string]string,
) (more []*api.NodeInfo, err error) {
	cordoned := cordonedOf(members)
	for _, n := range members {
		if !cordoned[n.GetName()] || !cordoned[partners[n.GetName()]] {
			continue
		}
		choose := func() map[string]string {
			staying := slices.DeleteFunc(slices.Concat(members, spare, more), unfit)
			chosen, _ := tier.Partners(nodesOf([]*api.NodeInfo{n}), nodesOf(staying), c.Tier.Partners)
			return chosen
		}
		if len(choose()) == 0 && !store.IsJobCluster(c.Name) {
			found, err := t.others(ctx, n.GetTier().GetFailureGroup(), 1)
			if err != nil {
				return nil, err
			}
			more = append(more, found...)
		}
		maps.Copy(partners, choose())
	}
	return more, nil
}

func cordonedOf(nodes []*api.NodeInfo) map[string]bool {
	cordoned := map[string]bool{}
	for _, n := range nodes {
		cordoned[n.GetName()] = n.GetCordon() != ""
	}
	return cordoned
}

// CheckStaying returns an error unless each part of the next round would have a copy on a node that is not cordoned.
func (t *Tiers) CheckStaying(ctx context.Context, c store.Cluster, members []*api.NodeInfo) error {
	partners, err := t.Partners(ctx, c, members)
	cordoned := cordonedOf(members)
	for _, name := range slices.Sorted(maps.Keys(partners)) {
		if cordoned[name] && cordoned[partners[name].GetNode()] {
			return fault.New(fault.Unavailable, "node %s has %w that stays", name, ErrNoPartner)
		}
	}
	return err
}

// former returns the partners of the last round that have no guests of the cluster, and can go on.
func (t *Tiers) former(ctx context.Context, c store.Cluster) ([]*api.NodeInfo, error) {
	members := c.AssignedNodes()
	names := slices.DeleteFunc(slices.Compact(slices.Sorted(maps.Values(c.Tier.Partners))), func(name string) bool {
		_, member := slices.BinarySearch(members, name)
		return member
	})
	if len(names) == 0 || store.IsJobCluster(c.Name) {
		return nil, nil
	}
	if c.Tier.Unprotected != "" { // a node keeps its lease for a while after its death
		return t.answering(ctx, names)
	}
	infos, err := t.Store.NodesNamed(ctx, names)
	return slices.DeleteFunc(infos, unfit), err
}

// others returns some nodes outside a failure group that can be partners.
func (t *Tiers) others(ctx context.Context, group string, wanted int) ([]*api.NodeInfo, error) {
	all, err := t.Store.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(n *api.NodeInfo) bool { return unfit(n) || n.GetTier().GetFailureGroup() == group })
	free := func(n *api.NodeInfo) int64 { return int64(n.GetTier().GetSizeBytes() - n.GetTier().GetUsedBytes()) }
	slices.SortStableFunc(all, func(a, b *api.NodeInfo) int { return int((free(b) - free(a)) >> 20) })
	var names []string
	for _, n := range all[:min(len(all), wanted+moreSpares)] {
		names = append(names, n.GetName())
	}
	return t.answering(ctx, names)
}

// answering returns those of the nodes that answer, and can be partners.
func (t *Tiers) answering(ctx context.Context, names []string) (infos []*api.NodeInfo, err error) {
	seen, err := t.Nodes.InventoryOf(ctx, names)
	for _, v := range seen {
		if v.Answered && v.Alive && v.Info.GetTier().Usable() && v.Info.GetCordon() == "" {
			infos = append(infos, v.Info)
		}
	}
	return infos, err
}

func unfit(n *api.NodeInfo) bool {
	return !n.GetAlive() || !n.GetTier().Usable() || n.GetCordon() != ""
}

func nodesOf(infos []*api.NodeInfo) []tier.Node {
	nodes := make([]tier.Node, len(infos))
	for i, n := range infos {
		nodes[i] = tier.Node{Name: n.GetName(), Group: n.GetTier().GetFailureGroup()}
	}
	return nodes
}
