// Package assign divides the guests of a specification among the nodes of an inventory. It finds out which
// nodes can run which guests, and leaves the choice among them to package placement. It does no I/O.
package assign

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/coordinator/placement"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Wishes holds the operator's wishes for one start or restart.
type Wishes struct {
	On    map[string]string // node for each guest
	Nodes []string          // the only nodes to use; empty: all
	Job   *api.Job          // in which the guests run, so that only its nodes are used; nil: none

	Without []string // nodes that get no guests, whatever else is wished
	Refused Refusals // what nodes have refused; see Guests

	Vendors Vendors // of the processors on which the guests were saved
}

// AsPinned returns the wish that pinned guests stay where they are. An operator may have placed them on
// other nodes than the specification names.
func AsPinned(s *spec.Spec, where map[string]string) Wishes {
	w := Wishes{On: map[string]string{}}
	for _, g := range s.Guests {
		if node := where[g.Name]; g.Node != "" && node != "" {
			w.On[g.Name] = node
		}
	}
	return w
}

// Layout says where the guests of a cluster run.
type Layout struct {
	Parts []deploy.Part
	Where map[string]string // node of each guest
	Notes []string          // wishes of the specification that could not be fulfilled
}

// Guests decides on which nodes the guests of a specification run, after the present guests of their
// cluster have ended. It gives a node what that has refused only if it finds no other way.
//
// On error: class no-space names each guest that fits on no node, class mismatch those that no node suits,
// and class unavailable a requested node that does not answer or is cordoned.
func Guests(s *spec.Spec, seen inventory.Nodes, w Wishes) (l Layout, err error) {
	var infos []*api.NodeInfo
	var nodes []placement.Node
	var cordoned []string
	reserves := slices.ContainsFunc(s.Guests, func(g spec.Guest) bool { return g.Pin })
	for _, v := range seen.Usable() {
		if w.Job != nil && !v.Info.Hosts(w.Job) || slices.Contains(w.Without, v.Info.GetName()) {
			continue
		}
		if v.Info.GetCordon() != "" {
			cordoned = append(cordoned, v.Info.GetName())
			continue
		}
		n := room(v, s.Name)
		if w.Job != nil {
			n.VCPUs = 0 // the batch system has given the job its share of each node
			if share, limited := v.Info.GetJobMemoryBytes()[w.Job.GetId()]; limited {
				n.MemoryFree = min(n.MemoryFree, share)
			}
			// Guests that reserve processors compete with those of other jobs for all of the node's.
			if share := v.Info.GetJobCpus()[w.Job.GetId()]; share > 0 && !reserves {
				n.CPUs = share
			}
		}
		nodes = append(nodes, n)
		if len(w.Nodes) == 0 || slices.Contains(w.Nodes, v.Info.GetName()) {
			infos = append(infos, v.Info)
		}
	}
	if w.Job != nil && len(nodes) == 0 {
		return l, fault.New(fault.Unavailable, "place guests of cluster %s: all nodes of %s are silent or cordoned", s.Name, w.Job.Text())
	}
	cannot, err := unfit(s, infos, w.On)
	if err == nil {
		err = w.Vendors.exclude(s, infos, w.On, cannot)
	}
	if err != nil {
		return l, fmt.Errorf("place guests of cluster %s: %w", s.Name, err)
	}
	guests := make([]placement.Guest, 0, len(s.Guests))
	wanted := slices.Clone(w.Nodes)
	for _, g := range s.Guests {
		guests = append(guests, placement.Guest{Name: g.Name, Memory: g.MemoryBytes, VCPUs: g.VCPUs, Exclusive: g.Pin, Pin: g.Node, Unfit: cannot[g.Name]})
		if on, given := w.On[g.Name]; given {
			wanted = append(wanted, on)
		} else if g.Node != "" {
			wanted = append(wanted, g.Node)
		}
	}
	if err := requireUsable(seen, wanted); err != nil {
		return l, err
	}
	r := placement.Restrictions{On: w.On, Nodes: w.Nodes, AntiAffinity: s.AntiAffinity}
	avoid := secondChoices(s, infos, w)
	plan, err := puzzle{spec: s, infos: infos, nodes: nodes, restrictions: r}.solve(guests, w.Refused, avoid)
	if err != nil && len(cordoned) > 0 {
		err = fmt.Errorf("%w (cordoned: %s)", err, strings.Join(cordoned, ", "))
	}
	if err != nil {
		err = explainTransport(err, s, infos, w.On)
		return l, fmt.Errorf("place guests of cluster %s: %w", s.Name, w.Vendors.explain(err, s, infos))
	}
	l = Layout{Where: make(map[string]string, len(plan)), Notes: placement.Notes(plan, nodes, guests, s.Policy, r)}
	why := "better nodes have no room for all guests"
	if len(w.Refused) > 0 {
		why += ", or have refused them"
	}
	for _, a := range plan {
		l.Where[a.Guest] = a.Node
		if d, second := avoid[a.Guest][a.Node]; second {
			l.Notes = append(l.Notes, fmt.Sprintf("guest %s is on node %s, which %s; %s", a.Guest, a.Node, d.text, why))
		}
	}
	l.Notes = append(l.Notes, w.Vendors.warnings(s, seen, l.Where)...)
	l.Parts = split(s, seen, l.Where, w.Job)
	return l, joinOutside(s, seen, l.Parts, w.Refused)
}

// joinOutside assigns each uplink to the first node of the cluster that offers its bridge, if possible
// to one that has refused nothing. It refuses the placement if a bridge is missing.
func joinOutside(s *spec.Spec, seen inventory.Nodes, parts []deploy.Part, refused Refusals) error {
	offers := func(part deploy.Part, bridge string) bool {
		return slices.Contains(seen.Find(part.Node.Name).Info.GetBridges(), bridge)
	}
	for _, part := range parts {
		for _, g := range part.Guests {
			for _, n := range g.GetNics() {
				if n.GetBridge() != "" && !offers(part, n.GetBridge()) {
					return fault.New(fault.Mismatch, "guest %s of cluster %s needs bridge %s for network %s, which node %s does not offer; name it under bridges in its agent.yaml, or place the guest elsewhere",
						g.GetName(), s.Name, n.GetBridge(), n.GetNetwork(), part.Node.Name)
				}
			}
		}
	}
	for _, u := range s.Uplinks() {
		i := slices.IndexFunc(parts, func(part deploy.Part) bool {
			return offers(part, u.GetBridge()) && refused[part.Node.Name] == nil
		})
		if i < 0 {
			i = slices.IndexFunc(parts, func(part deploy.Part) bool { return offers(part, u.GetBridge()) })
		}
		if i < 0 {
			return fault.New(fault.Mismatch, "network %s of cluster %s has uplink %s, which no node of the cluster offers; name it under bridges in the agent.yaml of one of them, or place a guest on a node that does",
				u.GetNetwork(), s.Name, u.GetBridge())
		}
		parts[i].Uplinks = append(parts[i].Uplinks, u)
	}
	return nil
}

// split returns one part per node, sorted by node name, with the guests in the order of the
// specification.
func split(s *spec.Spec, seen inventory.Nodes, where map[string]string, job *api.Job) []deploy.Part {
	byNode := map[string][]*api.GuestSpec{}
	for _, g := range s.GuestSpecs() {
		g.Job = job
		byNode[where[g.GetName()]] = append(byNode[where[g.GetName()]], g)
	}
	var parts []deploy.Part
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		gateways := s.Gateways(func(guest string) bool { return where[guest] == node })
		parts = append(parts, deploy.Part{Node: seen.Find(node).Place(), Guests: byNode[node], Gateways: gateways})
	}
	return parts
}

// requireUsable refuses requested nodes that are registered but do not answer, or are cordoned.
// Unknown nodes are refused later, by the placement.
func requireUsable(s inventory.Nodes, names []string) error {
	for _, name := range names {
		switch v := s.Find(name); {
		case v == nil:
		case !v.Answered:
			return fault.New(fault.Unavailable, "node %s %s", name, v.Silence())
		case v.Info.GetCordon() != "":
			return fault.New(fault.Unavailable, "node %s is cordoned (%s)", name, v.Info.GetCordon())
		}
	}
	return nil
}

// room describes a node to the placement as it will be when the guests of the cluster to be
// replaced have ended.
func room(v *inventory.Node, replaces string) placement.Node {
	n := placement.Node{Name: v.Info.GetName(), MemoryFree: v.Info.GetMemoryFreeBytes(), CPUs: v.Info.GetCpus()}
	for _, g := range v.Info.GetGuests() {
		if g.GetCluster() == replaces {
			if !g.GetAdopted() {
				n.MemoryFree += g.GetMemoryBytes()
			}
		} else {
			n.VCPUs += g.GetVcpus()
			n.Reserved += uint32(len(g.GetPinnedCpus()))
		}
	}
	return n
}
