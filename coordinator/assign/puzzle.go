package assign

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"fermata/coordinator/placement"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

// ban returns nodes that a guest must keep off, unless it is bound to one of them.
type ban func(guest string) []string

// banned returns a copy of the guests that obeys the bans.
func banned(guests []placement.Guest, bans ...ban) []placement.Guest {
	guests = slices.Clone(guests)
	for i := range guests {
		g := &guests[i]
		for _, b := range bans {
			g.Unfit = append(slices.Clip(g.Unfit), b(g.Name)...)
		}
	}
	return guests
}

// puzzle holds what is the same in all tries to place the guests of a cluster.
type puzzle struct {
	spec         *spec.Spec
	infos        []*api.NodeInfo // of the nodes that the request allows
	nodes        []placement.Node
	restrictions placement.Restrictions
}

// solve places the guests on nodes that have their bridges and have not refused them. It gives up its preferences one
// by one. If that is not enough, it ignores bridges and refusals, too, so that the caller can name the obstacle.
func (p puzzle) solve(
	guests []placement.Guest, refused Refusals, avoid map[string]map[string]drawback,
) ([]placement.Assignment, error) {
	bridged, dislikes := banned(guests, p.unbridged()), preferences(avoid)
	for _, refusing := range refused.bans() {
		for _, disliked := range dislikes {
			if plan := p.withUplinks(banned(bridged, refusing, disliked)); plan != nil {
				return plan, nil
			}
		}
	}
	return placement.Plan(p.nodes, guests, p.spec.Policy, p.restrictions)
}

// preferences returns bans of second choices, from the widest to the empty one. Each accepts the next heavier drawback.
func preferences(avoid map[string]map[string]drawback) (bans []ban) {
	weights := map[int]bool{math.MaxInt: true}
	for _, byNode := range avoid {
		for _, d := range byNode {
			weights[d.weight] = true
		}
	}
	for _, limit := range slices.Sorted(maps.Keys(weights)) {
		bans = append(bans, func(guest string) (nodes []string) {
			for node, d := range avoid[guest] {
				if d.weight >= limit {
					nodes = append(nodes, node)
				}
			}
			return nodes
		})
	}
	return bans
}

// lacking returns the nodes that do not offer a bridge.
func (p puzzle) lacking(bridge string) (names []string) {
	for _, n := range p.infos {
		if !slices.Contains(n.GetBridges(), bridge) {
			names = append(names, n.GetName())
		}
	}
	return names
}

// unbridged bans the nodes that lack the bridge of a guest's card.
func (p puzzle) unbridged() ban {
	byNetwork, byGuest := map[string][]string{}, map[string][]string{}
	for _, n := range p.spec.Networks {
		if n.Bridge != "" {
			byNetwork[n.Name] = p.lacking(n.Bridge)
		}
	}
	for _, g := range p.spec.Guests {
		for _, card := range g.NICs {
			byGuest[g.Name] = append(byGuest[g.Name], byNetwork[card.Network]...)
		}
	}
	return func(guest string) []string { return byGuest[guest] }
}

// withUplinks returns a plan in which the bridge of each uplink is on a node that has a guest, or nil.
func (p puzzle) withUplinks(guests []placement.Guest) []placement.Assignment {
	plan, err := placement.Plan(p.nodes, guests, p.spec.Policy, p.restrictions)
	if err != nil {
		return nil
	}
	for plan != nil { // each turn ties a guest to a further bridge
		lacking, missing := p.missingUplink(plan)
		if !missing {
			break
		}
		guests, plan = p.tie(guests, lacking)
	}
	return plan
}

// missingUplink finds an uplink that no node of a plan offers, and returns all nodes without its bridge.
func (p puzzle) missingUplink(plan []placement.Assignment) (lacking []string, missing bool) {
	for _, u := range p.spec.Uplinks() {
		lacking = p.lacking(u.GetBridge())
		if !slices.ContainsFunc(plan, func(a placement.Assignment) bool { return !slices.Contains(lacking, a.Node) }) {
			return lacking, true
		}
	}
	return nil, false
}

// maxTies bounds the guests that are tried for one uplink, because each try places the whole cluster.
const maxTies = 4

// tie bans nodes for one of the smallest guests that are not bound. The plan is nil if none of them fits elsewhere.
func (p puzzle) tie(guests []placement.Guest, nodes []string) ([]placement.Guest, []placement.Assignment) {
	var free []int
	for i, g := range guests {
		if cmp.Or(p.restrictions.On[g.Name], g.Pin) == "" {
			free = append(free, i)
		}
	}
	slices.SortStableFunc(free, func(a, b int) int {
		return cmp.Or(cmp.Compare(guests[a].Memory, guests[b].Memory), len(guests[a].Unfit)-len(guests[b].Unfit))
	})
	for _, i := range free[:min(len(free), maxTies)] {
		tied := slices.Clone(guests)
		tied[i].Unfit = slices.Concat(tied[i].Unfit, nodes)
		if plan, err := placement.Plan(p.nodes, tied, p.spec.Policy, p.restrictions); err == nil {
			return tied, plan
		}
	}
	return nil, nil
}
