// Package placement decides which guest runs on which node. It is a pure function: it does
// no I/O, reads no clock, and returns the same plan for the same nodes and guests in any
// order.
//
// Memory is a hard limit: a plan never uses more than a node has free. Processors are a
// soft one: they may be overcommitted, evenly, because a slow guest still runs. But no two
// guests reserve the same processor.
package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// Node is a node on which guests can be placed.
type Node struct {
	Name       string
	MemoryFree uint64 // bytes available to further guests
	CPUs       uint32
	VCPUs      uint32 // virtual processors of the guests that are already there
	Reserved   uint32 // processors that those guests have to themselves
}

// Guest is a guest to be placed.
type Guest struct {
	Name   string
	Memory uint64 // bytes
	VCPUs  uint32
	Pin    string   // the only node it may run on; empty: any
	Unfit  []string // nodes on which it cannot run

	Exclusive bool // it reserves a processor for each virtual one
}

// Restrictions are an operator's wishes for a placement.
type Restrictions struct {
	On           map[string]string // node for each guest; overrides the guest's pin
	Nodes        []string          // the only nodes to use; empty: all
	AntiAffinity spec.AntiAffinity
}

// Assignment places one guest on a node.
type Assignment struct {
	Guest, Node string
	Memory      uint64
	VCPUs       uint32
}

// Misfit describes one guest for which no node has room.
type Misfit struct {
	Guest  string
	Needs  uint64
	Node   string // the node to which the guest is bound, or the one with the most memory left
	Free   uint64 // bytes left there
	Pinned bool   // the guest is bound to Node

	// NeedsCPUs is not 0 if Node has the memory, but only FreeCPUs processors that are not reserved.
	NeedsCPUs, FreeCPUs uint32
}

func (m Misfit) String() string {
	if m.NeedsCPUs != 0 {
		return fmt.Sprintf("guest %s needs %d processors to itself (pin), node %s has %d left", m.Guest, m.NeedsCPUs, m.Node, m.FreeCPUs)
	}
	needs, free := sizes(m.Needs, m.Free)
	if m.Pinned {
		return fmt.Sprintf("guest %s needs %s, node %s has %s free", m.Guest, needs, m.Node, free)
	}
	return fmt.Sprintf("guest %s needs %s, no node has more than %s left (%s)", m.Guest, needs, free, m.Node)
}

// Misfits is the error for a plan that does not fit. It lists, by name, every guest that
// has no room once the others are placed. It has class no-space; find it with errors.As.
type Misfits []Misfit

// Error returns one line per guest.
func (m Misfits) Error() string {
	lines := make([]string, len(m))
	for i, one := range m {
		lines[i] = one.String()
	}
	return strings.Join(lines, "\n")
}

// Plan places every guest and returns the assignments in the order of guests.
//
// On error: class invalid with every contradiction in the request, class no-space with
// Misfits, or class unavailable if there is no node.
func Plan(nodes []Node, guests []Guest, policy spec.Policy, r Restrictions) ([]Assignment, error) {
	fixed, allowed, err := check(nodes, guests, policy, r)
	if err != nil {
		return nil, err
	}
	plan, err := arrange(allowed, guests, fixed, policy, r, largestFirst)
	if err != nil && slices.ContainsFunc(guests, func(g Guest) bool { return len(g.Unfit) != len(guests[0].Unfit) }) {
		// A guest that can run anywhere may have taken the only room that another one can use.
		if other, err := arrange(allowed, guests, fixed, policy, r, choosiestFirst); err == nil {
			return other, nil
		}
	}
	return plan, err
}

// arrange is Plan for a request without contradictions, and one order of the guests.
func arrange(
	allowed []Node, guests []Guest, fixed map[string]string, policy spec.Policy, r Restrictions, by func(a, b Guest) int,
) ([]Assignment, error) {
	order := slices.SortedFunc(slices.Values(guests), by)
	choose := spread
	if policy == spec.Pack {
		choose = pack
	}
	fallBack := firstFit
	if r.AntiAffinity != "" {
		choose, fallBack = apart(choose), apart(firstFit)
	}
	where, misfits := place(allowed, order, fixed, choose)
	if len(misfits) > 0 || r.AntiAffinity != "" && len(shared(where)) > 0 {
		// Spreading the load evenly may leave gaps that are too small for the remaining
		// guests.
		if other, left := place(allowed, order, fixed, fallBack); len(misfits) > 0 || len(left) == 0 && len(shared(other)) == 0 {
			where, misfits = other, left
		}
	}
	if len(misfits) > 0 && r.AntiAffinity == spec.Preferred {
		where, misfits = place(allowed, order, fixed, firstFit)
	}
	if together := shared(where); len(misfits) == 0 && len(together) > 0 && r.AntiAffinity == spec.Required {
		return nil, fault.New(fault.NoSpace, "each guest needs a node of its own (anti_affinity), but %s", strings.Join(together, ", and "))
	}
	if len(misfits) > 0 {
		return nil, fault.Wrap(fault.NoSpace, misfits, "")
	}
	plan := make([]Assignment, 0, len(guests))
	for _, g := range guests {
		plan = append(plan, Assignment{Guest: g.Name, Node: where[g.Name], Memory: g.Memory, VCPUs: g.VCPUs})
	}
	return plan, nil
}

// check finds contradictions in the request. It returns the node of each guest that is
// bound to one, and the usable nodes, sorted by free memory, the largest first.
func check(nodes []Node, guests []Guest, policy spec.Policy, r Restrictions) (fixed map[string]string, allowed []Node, err error) {
	var problems []string
	problem := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	if policy != spec.Spread && policy != spec.Pack {
		problem("placement policy %q: want %s or %s", policy, spec.Spread, spec.Pack)
	}
	known := map[string]bool{}
	for _, n := range nodes {
		if known[n.Name] {
			problem("node %s is listed twice", n.Name)
		}
		known[n.Name] = true
		if len(r.Nodes) == 0 || slices.Contains(r.Nodes, n.Name) {
			allowed = append(allowed, n)
		}
	}
	for _, name := range slices.Sorted(slices.Values(r.Nodes)) {
		if !known[name] {
			problem("node %s is not available", name)
		}
	}
	fixed = map[string]string{}
	seen := map[string]bool{}
	for _, g := range guests {
		if seen[g.Name] {
			problem("guest %s is listed twice", g.Name)
		}
		seen[g.Name] = true
		node, why := g.Pin, "is pinned to"
		if on, given := r.On[g.Name]; given {
			node, why = on, "was requested on"
		}
		switch {
		case node == "":
		case !known[node]:
			problem("guest %s %s node %s, which is not available", g.Name, why, node)
		case len(r.Nodes) > 0 && !slices.Contains(r.Nodes, node):
			problem("guest %s %s node %s, which is not one of the requested nodes", g.Name, why, node)
		default:
			fixed[g.Name] = node
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.On)) {
		if !seen[name] {
			problem("there is no guest %s, which was requested on node %s", name, r.On[name])
		}
	}
	if len(allowed) == 0 && len(guests) > 0 && len(problems) == 0 {
		return nil, nil, fault.New(fault.Unavailable, "place guests: no node is available")
	}
	if len(problems) > 0 {
		slices.Sort(problems)
		return nil, nil, fault.New(fault.Invalid, "%s", strings.Join(problems, "\n"))
	}
	slices.SortFunc(allowed, func(a, b Node) int {
		return cmp.Or(cmp.Compare(b.MemoryFree, a.MemoryFree), cmp.Compare(a.Name, b.Name))
	})
	return fixed, allowed, nil
}
