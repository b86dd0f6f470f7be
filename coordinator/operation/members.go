package operation

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/coordinator/record"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// lostNode is a node of a cluster that cannot take part in a round, because the round could only wait for it.
type lostNode struct {
	name   string
	guests []string
	info   *api.NodeInfo // its last registration; nil if there is none
}

// refusal returns the error of a checkpoint that needs the node.
func (n lostNode) refusal() error {
	guests := strings.Join(n.guests, ", ")
	if n.info == nil {
		return fault.New(fault.Unavailable, "node %s, which runs guests %s, is not registered", n.name, guests)
	}
	return fault.New(fault.Unavailable, "node %s, which runs guests %s, %s",
		n.name, guests, (&inventory.Node{Info: n.info}).Silence())
}

// membersOf divides the nodes with guests of the cluster. infos is sorted by name.
func membersOf(c store.Cluster, infos []*api.NodeInfo) (members []deploy.Node, lost []lostNode) {
	for _, name := range c.AssignedNodes() {
		i, found := slices.BinarySearchFunc(infos, name, func(n *api.NodeInfo, name string) int {
			return strings.Compare(n.GetName(), name)
		})
		switch {
		case !found:
			lost = append(lost, lostNode{name, c.GuestsOn(name), nil})
		case !infos[i].GetAlive():
			lost = append(lost, lostNode{name, c.GuestsOn(name), infos[i]})
		default:
			members = append(members, deploy.NodeOf(infos[i]))
		}
	}
	return members, lost
}

// chooseMembers chooses the nodes of the round. It can do without a lost node whose guests have all powered off.
func (c *checkpoint) chooseMembers(ctx context.Context, infos []*api.NodeInfo) (err error) {
	var lost []lostNode
	c.members, lost = membersOf(c.cluster, infos)
	c.carried, c.options.LeavesOut = record.Carried{}, len(lost) > 0
	switch {
	case len(lost) == 0 && len(c.members) == 0:
		return fault.New(fault.Internal, "cluster %s runs but has no nodes", c.cluster.Name)
	case len(lost) == 0:
		return nil
	case len(c.members) == 0:
		return lost[0].refusal()
	}
	var names []string
	for _, n := range lost {
		if n.info != nil && !status.AllOff(c.cluster, n.info) {
			return n.refusal()
		}
		names = append(names, n.guests...)
	}
	if c.carried, err = c.Archive.Finished(ctx, c.cluster.Name, names, c.cluster.Continues); err != nil {
		return fmt.Errorf("%w; look for their disks: %w", lost[0].refusal(), err)
	}
	for _, n := range lost {
		if err := c.leaveOut(n); err != nil {
			return err
		}
	}
	for _, m := range c.members {
		if !m.LeavesOff {
			return fault.WithHint(lost[0].refusal(), "upgrade the agent of node "+m.Name+", and checkpoints can do without it")
		}
	}
	return nil
}

// leaveOut completes c.carried for a lost node, or returns an error if a checkpoint needs the node.
func (c *checkpoint) leaveOut(n lostNode) error {
	remedy := fmt.Sprintf("bring the node back, or use `fermata rollback %s`, with --on for guests that are bound to it",
		c.cluster.Name)
	ours := func(u *api.UplinkStatus) bool { return u.GetCluster() == c.cluster.Name }
	if slices.ContainsFunc(n.info.GetUplinks(), ours) {
		// Only its agent may be down, and the other nodes would stop using the uplink.
		return fault.WithHint(fmt.Errorf("%w, and it has an uplink of the cluster", n.refusal()), remedy)
	}
	for _, g := range c.spec.Guests {
		carried := slices.ContainsFunc(c.carried.Guests, func(other manifest.Guest) bool { return other.Name == g.Name })
		switch {
		case carried || !slices.Contains(n.guests, g.Name):
		case n.info == nil: // the guest may have run to the last
			return fault.WithHint(n.refusal(), remedy)
		case len(g.Disks) > 0:
			return fault.WithHint(fmt.Errorf("%w; guest %s has powered off there, and no checkpoint has its final disks",
				n.refusal(), g.Name), remedy)
		default:
			if err := c.carried.AddEmpty(g.Name, n.name); err != nil {
				return err
			}
		}
	}
	return nil
}

// mostMemory returns the largest amount of memory that the guests of a cluster have on one node. Only the nodes know
// that of adopted guests.
func mostMemory(cluster string, infos []*api.NodeInfo) (most uint64) {
	for _, info := range infos {
		var sum uint64
		for _, g := range info.GetGuests() {
			if g.GetCluster() == cluster {
				sum += g.GetMemoryBytes()
			}
		}
		most = max(most, sum)
	}
	return most
}
