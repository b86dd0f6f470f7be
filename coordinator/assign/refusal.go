package assign

import (
	"maps"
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
// all guests keep off its node, if they can. Otherwise a node that has refused only once may get other guests, and at
// last also those of the refused ones that need none of its ports.
func (r Refusals) bans() []ban {
	all := slices.Collect(maps.Keys(r))
	bans := []ban{func(string) []string { return all }}
	if len(r) > 0 {
		bans = append(bans, r.banOf(guestsOf), r.banOf(forwardedTo))
	}
	return bans
}

// banOf keeps the suspects of a refused part off its node, and all guests off a node that has refused twice.
func (r Refusals) banOf(suspects func(deploy.Part) []string) ban {
	var twice []string
	once := map[string][]string{} // by guest
	for node, parts := range r {
		if len(parts) > 1 {
			twice = append(twice, node)
			continue
		}
		for _, guest := range suspects(parts[0]) {
			once[guest] = append(once[guest], node)
		}
	}
	return func(guest string) []string { return slices.Concat(twice, once[guest]) }
}

func guestsOf(part deploy.Part) (names []string) {
	for _, g := range part.Guests {
		names = append(names, g.GetName())
	}
	return names
}

// forwardedTo returns the guests to which the node of a part forwards ports. Without any, it returns all.
func forwardedTo(part deploy.Part) (names []string) {
	for _, gateway := range part.Gateways {
		for _, f := range gateway.GetForwards() {
			names = append(names, f.GetGuest())
		}
	}
	if len(names) == 0 {
		return guestsOf(part)
	}
	return names
}
