package placement

import (
	"cmp"
	"fmt"
	"slices"
)

// room is the state of one node while a plan is being made.
type room struct {
	name   string
	free   uint64
	cpus   uint64 // at least 1
	vcpus  uint64
	spare  uint32 // processors that no guest has reserved
	guests int    // of this plan
}

func roomsOf(nodes []Node) (rooms []*room, byName map[string]*room) {
	byName = map[string]*room{}
	for _, n := range nodes {
		r := &room{name: n.Name, free: n.MemoryFree, cpus: max(uint64(n.CPUs), 1), vcpus: uint64(n.VCPUs)}
		r.spare = n.CPUs - min(n.CPUs, n.Reserved)
		rooms = append(rooms, r)
		byName[n.Name] = r
	}
	return rooms, byName
}

func (r *room) fits(g Guest) bool { return g.Memory <= r.free && (!g.Exclusive || g.VCPUs <= r.spare) }

// misfit describes why g does not fit.
func (r *room) misfit(g Guest, bound bool) Misfit {
	m := Misfit{Guest: g.Name, Needs: g.Memory, Node: r.name, Free: r.free, Pinned: bound}
	if g.Memory <= r.free && g.Exclusive {
		m.NeedsCPUs, m.FreeCPUs = g.VCPUs, r.spare
	}
	return m
}

func (r *room) put(g Guest) {
	r.free -= g.Memory
	r.vcpus += uint64(g.VCPUs)
	r.guests++
	if g.Exclusive {
		r.spare -= g.VCPUs
	}
}

// chooser picks a room for g from those that have space for it. There is at least one.
type chooser func(rooms []*room, g Guest) *room

// largestFirst is the usual order of guests, because large ones are the hardest to place.
func largestFirst(a, b Guest) int {
	return cmp.Or(cmp.Compare(b.Memory, a.Memory), cmp.Compare(b.VCPUs, a.VCPUs), cmp.Compare(a.Name, b.Name))
}

// choosiestFirst begins with the guests that can run on the fewest nodes.
func choosiestFirst(a, b Guest) int {
	return cmp.Or(cmp.Compare(len(b.Unfit), len(a.Unfit)), largestFirst(a, b))
}

// place first places the guests that are bound to a node, and then the others, each in the given order.
func place(nodes []Node, order []Guest, fixed map[string]string, choose chooser) (map[string]string, Misfits) {
	rooms, byName := roomsOf(nodes)
	where := make(map[string]string, len(order))
	var misfits Misfits
	for _, g := range order {
		node, must := fixed[g.Name]
		if !must {
			continue
		}
		r := byName[node]
		if !r.fits(g) {
			misfits = append(misfits, r.misfit(g, true))
			continue
		}
		r.put(g)
		where[g.Name] = r.name
	}
	for _, g := range order {
		if _, must := fixed[g.Name]; must {
			continue
		}
		unfit := make(map[*room]bool, len(g.Unfit))
		for _, name := range g.Unfit {
			unfit[byName[name]] = true
		}
		able := slices.DeleteFunc(slices.Clone(rooms), func(r *room) bool { return unfit[r] })
		var fitting []*room
		for _, r := range able {
			if r.fits(g) {
				fitting = append(fitting, r)
			}
		}
		if len(fitting) == 0 {
			if len(able) == 0 {
				able = rooms
			}
			best := slices.MaxFunc(able, func(a, b *room) int { return cmp.Compare(a.free, b.free) })
			misfits = append(misfits, best.misfit(g, false))
			continue
		}
		r := choose(fitting, g)
		r.put(g)
		where[g.Name] = r.name
	}
	slices.SortFunc(misfits, func(a, b Misfit) int { return cmp.Compare(a.Guest, b.Guest) })
	return where, misfits
}

// spread picks the node with the lowest processor load including g, then the one with the
// most free memory.
func spread(rooms []*room, g Guest) *room {
	return slices.MinFunc(rooms, func(a, b *room) int {
		return cmp.Or(
			compareLoad(a, b, g),
			cmp.Compare(b.free, a.free),
			cmp.Compare(a.name, b.name))
	})
}

// pack prefers a node that is already used and has enough processors, then an unused node.
// It overcommits processors only if there is neither. Among equals it picks the node that g
// fills best.
func pack(rooms []*room, g Guest) *room {
	return slices.MinFunc(rooms, func(a, b *room) int {
		return cmp.Or(
			compareBool(b.suffices(g), a.suffices(g)),
			compareBool(b.guests > 0, a.guests > 0),
			// This opens another node, and the largest one takes the most guests.
			compareUnused(a, b),
			cmp.Compare(a.free, b.free),
			cmp.Compare(a.name, b.name))
	})
}

// firstFit picks the first node in order. With the largest guest first, this classic rule
// needs at most 11/9 of the minimum number of nodes, plus a constant (Johnson 1973).
func firstFit(rooms []*room, _ Guest) *room { return rooms[0] }

// apart lets choose pick among the nodes that have the fewest guests of this plan.
func apart(choose chooser) chooser {
	return func(rooms []*room, g Guest) *room {
		fewest := slices.MinFunc(rooms, func(a, b *room) int { return cmp.Compare(a.guests, b.guests) }).guests
		return choose(slices.DeleteFunc(slices.Clone(rooms), func(r *room) bool { return r.guests > fewest }), g)
	}
}

// suffices reports whether there is a processor for every virtual one.
func (r *room) suffices(g Guest) bool { return r.vcpus+uint64(g.VCPUs) <= r.cpus }

func compareUnused(a, b *room) int {
	if a.guests > 0 || b.guests > 0 {
		return 0
	}
	return cmp.Compare(b.free, a.free)
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	default:
		return 1
	}
}

// compareLoad compares the ratios of virtual to real processors without a division. The
// products cannot overflow, because both factors are below 2^33.
func compareLoad(a, b *room, g Guest) int {
	return cmp.Compare((a.vcpus+uint64(g.VCPUs))*b.cpus, (b.vcpus+uint64(g.VCPUs))*a.cpus)
}

// sizes formats two numbers of bytes in the largest unit in which they differ.
func sizes(a, b uint64) (string, string) {
	for _, unit := range []struct {
		name  string
		bytes float64
	}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}} {
		x, y := fmt.Sprintf("%.1f %s", float64(a)/unit.bytes, unit.name), fmt.Sprintf("%.1f %s", float64(b)/unit.bytes, unit.name)
		if x != y {
			return x, y
		}
	}
	return fmt.Sprintf("%d bytes", a), fmt.Sprintf("%d bytes", b)
}
