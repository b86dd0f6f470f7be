package placement

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/coordinator/spec"
)

// Notes says which wishes a plan does not fulfil. The other arguments are those from which Plan has made it.
func Notes(plan []Assignment, nodes []Node, guests []Guest, policy spec.Policy, r Restrictions) (notes []string) {
	fixed, allowed, err := check(nodes, guests, policy, r)
	if err != nil {
		return nil
	}
	where := map[string]string{}
	for _, a := range plan {
		where[a.Guest] = a.Node
	}
	if r.AntiAffinity != "" {
		if together := shared(where); len(together) > 0 {
			notes = append(notes, "anti-affinity could not be kept: "+strings.Join(together, ", and "))
		}
		return notes
	}
	if policy != spec.Spread {
		return nil
	}
	rooms, byName := roomsOf(allowed)
	for _, g := range guests {
		byName[where[g.Name]].put(g)
	}
	for _, g := range guests {
		here := byName[where[g.Name]]
		for _, other := range rooms {
			lighter := (other.vcpus+uint64(g.VCPUs))*here.cpus < here.vcpus*other.cpus
			if fixed[g.Name] == "" && lighter && !other.fits(g) {
				return []string{fmt.Sprintf("spread could not be kept: node %s has less load than %s, but no memory left for guest %s", other.name, here.name, g.Name)}
			}
		}
	}
	return nil
}

// shared describes each node that has several guests.
func shared(where map[string]string) (texts []string) {
	on := map[string][]string{}
	for _, guest := range slices.Sorted(maps.Keys(where)) {
		on[where[guest]] = append(on[where[guest]], guest)
	}
	for _, node := range slices.Sorted(maps.Keys(on)) {
		if len(on[node]) > 1 {
			texts = append(texts, fmt.Sprintf("guests %s share node %s", strings.Join(on[node], ", "), node))
		}
	}
	return texts
}
