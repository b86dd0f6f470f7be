package tier

import (
	"cmp"
	"slices"
)

// Node is a node with a tier that can be used.
type Node struct {
	Name  string
	Group string // nodes of one group may fail together
}

// Partners gives each member of a round a partner in another failure group: another member if possible, and otherwise
// one of the spare nodes. A member keeps its partner of before if it can, because a new one needs all its packs.
//
// Members form pairs where they can. Two nodes that fail together then lose a checkpoint only if they are a pair,
// which is half as likely as being neighbours in a ring.
//
// lonely are the members for which there is no partner.
func Partners(members, spare []Node, before map[string]string) (partners map[string]string, lonely []string) {
	partners = make(map[string]string, len(members))
	groups, copies := map[string]string{}, map[string]int{}
	for _, n := range slices.Concat(members, spare) {
		groups[n.Name] = n.Group
	}
	assign := func(member, partner string) {
		partners[member] = partner
		copies[partner]++
	}
	var single []Node
	for _, m := range members {
		if group, usable := groups[before[m.Name]]; usable && group != m.Group {
			assign(m.Name, before[m.Name])
		} else {
			single = append(single, m)
		}
	}
	// In this order, two nodes at a distance of half of all differ in their group, unless that is larger.
	slices.SortFunc(single, func(a, b Node) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Name, b.Name))
	})
	for i, half := 0, (len(single)+1)/2; i+half < len(single); i++ {
		if a, b := single[i], single[i+half]; a.Group != b.Group {
			assign(a.Name, b.Name)
			assign(b.Name, a.Name)
		}
	}
	for _, m := range single {
		if partners[m.Name] != "" {
			continue
		}
		if partner := cmp.Or(leastUsed(members, m.Group, copies), leastUsed(spare, m.Group, copies)); partner != "" {
			assign(m.Name, partner)
		} else {
			lonely = append(lonely, m.Name)
		}
	}
	return partners, lonely
}

// leastUsed returns the first node outside a group among those with the fewest copies, or "".
func leastUsed(nodes []Node, group string, copies map[string]int) (best string) {
	for _, n := range nodes {
		if n.Group != group && (best == "" || copies[n.Name] < copies[best]) {
			best = n.Name
		}
	}
	return best
}
