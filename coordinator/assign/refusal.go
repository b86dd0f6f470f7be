package assign

import (
	"slices"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
)

// Refusals holds the parts that nodes have refused during one start or restart, by node.
type Refusals map[string][]deploy.Part

// Add notes that the node of a part has refused it.
func (r Refusals) Add(part deploy.Part) { r[part.Node.Name] = append(r[part.Node.Name], part) }

// Covers reports whether a part has all guests and uplinks of one that its node has refused.
func (r Refusals) Covers(part deploy.Part) bool {
	return slices.ContainsFunc(r[part.Node.Name], func(refused deploy.Part) bool {
		return hasAll(part.Guests, refused.Guests, (*api.GuestSpec).GetName) &&
			hasAll(part.Uplinks, refused.Uplinks, (*api.Uplink).GetNetwork)
	})
}

func hasAll[T any](list, wanted []T, name func(T) string) bool {
	has := make(map[string]bool, len(list))
	for _, item := range list {
		has[name(item)] = true
	}
	return !slices.ContainsFunc(wanted, func(item T) bool { return !has[name(item)] })
}

// bans returns the ways to obey the refusals, the safest first. A refusal does not say which guest has caused it. So
// all guests keep off its node, if they can. Otherwise a node that has refused only once may get other guests.
func (r Refusals) bans() []ban {
	var all, twice []string
	once := map[string][]string{} // by guest
	for node, parts := range r {
		if all = append(all, node); len(parts) > 1 {
			twice = append(twice, node)
			continue
		}
		for _, g := range parts[0].Guests {
			once[g.GetName()] = append(once[g.GetName()], node)
		}
	}
	bans := []ban{func(string) []string { return all }}
	if len(once) > 0 {
		bans = append(bans, func(guest string) []string { return slices.Concat(twice, once[guest]) })
	}
	return bans
}
