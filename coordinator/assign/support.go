package assign

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/text"
)

// unsupported describes which parts of a guest's machine the agent or the QEMU of a node does
// not support. It returns an empty string if they support all of them. A QEMU about which the
// node has reported nothing is assumed to support everything.
func unsupported(s *spec.Spec, g spec.Guest, needs spec.Needs, node *api.NodeInfo) string {
	if s.Policies.Fencing() != fencing.Off && !slices.Contains(node.GetFeatures(), api.FeatureFencing) {
		return fmt.Sprintf("the agent of node %s is too old to fence guests; upgrade it", node.GetName())
	}
	if keys := needs.UnknownTo(node.GetFeatures()); len(keys) > 0 {
		return fmt.Sprintf("the agent of node %s is too old for %s; upgrade it", node.GetName(), strings.Join(keys, ", "))
	}
	for _, d := range g.Disks {
		plain := d.Image == "" && d.SizeBytes == 0 && d.Bus == "" && !d.CDROM && !d.NoFlush
		if !plain && !slices.Contains(node.GetFeatures(), api.FeatureDiskKinds) {
			return fmt.Sprintf("the agent of node %s is too old for disk %s: it does not know image, size, bus, cdrom and no_flush; upgrade it", node.GetName(), d.Name)
		}
	}
	if s.HasGateway(g) && !slices.Contains(node.GetFeatures(), api.FeatureGateway) {
		return fmt.Sprintf("the agent of node %s is too old for gateway; upgrade it", node.GetName())
	}
	if why := unsuitedLayout(g, node); why != "" {
		return why
	}
	can := node.GetQemuSupport()
	if can == nil || g.Adopt != "" {
		return ""
	}
	if why := unsuitedProcessor(g, node); why != "" {
		return why
	}
	var lacks []string
	lack := func(what, wanted string, known []string, closest func(string, []string) string) {
		if !slices.Contains(known, wanted) {
			lacks = append(lacks, fmt.Sprintf("%s %s (the closest is %s)", what, wanted, closest(wanted, known)))
		}
	}
	if !g.OpenMachine {
		lack("machine type", g.Machine, can.GetMachineTypes(), closestMachine)
	}
	if model, _, _ := strings.Cut(g.CPU, ","); !g.OpenCPU && model != spec.HostCPU {
		lack("CPU model", model, can.GetCpuModels(), text.Closest)
	}
	for _, flag := range strings.Split(g.CPU, ",")[1:] {
		// The quick test comes first, because this runs for each guest and each node.
		if known := can.GetCpuFlags(); known != "" && !strings.Contains(flag, "=") && !hasWord(known, flag[1:]) {
			lack("CPU flag", flag[1:], strings.Fields(known), text.Closest)
		}
	}
	if len(lacks) == 0 {
		return ""
	}
	return fmt.Sprintf("QEMU %s of node %s does not support %s", node.GetQemuVersion(), node.GetName(), strings.Join(lacks, " and "))
}

// hasWord reports whether a list that is separated by spaces contains word.
func hasWord(list, word string) bool {
	return strings.Contains(list, " "+word+" ") || strings.HasPrefix(list, word+" ") || strings.HasSuffix(list, " "+word)
}

// closestMachine returns the known machine type of the same family with the closest
// version.
func closestMachine(wanted string, known []string) string {
	best, least := "", 0
	family, version := machineVersion(wanted)
	for _, k := range slices.Sorted(slices.Values(known)) {
		f, v := machineVersion(k)
		if away := max(v-version, version-v); f == family && (best == "" || away <= least) {
			best, least = k, away
		}
	}
	if best == "" {
		return text.Closest(wanted, known)
	}
	return best
}

// unfit returns, for each guest, the nodes that do not support its machine.
//
// On error (mismatch) some guest can run on no node, or not on the node to which it is
// bound.
func unfit(s *spec.Spec, nodes []*api.NodeInfo, where map[string]string) (map[string][]string, error) {
	all := map[string][]string{}
	var problems []string
	tunnel, gatewayNeeds := tunnelOf(s, nodes, where), s.GatewayNeeds()
	for _, g := range s.Guests {
		place := g.Node
		if on, given := where[g.Name]; given {
			place = on
		}
		reason, candidates, needs := "", 0, g.Needs()
		if s.HasGateway(g) {
			needs = append(needs, gatewayNeeds...)
		}
		for _, n := range nodes {
			if place != "" && place != n.GetName() {
				continue
			}
			candidates++
			if r := cmp.Or(unsupported(s, g, needs, n), tunnel.unsuited(s, n)); r != "" {
				all[g.Name] = append(all[g.Name], n.GetName())
				reason = r
			}
		}
		if candidates > 0 && len(all[g.Name]) == candidates {
			problems = append(problems, fmt.Sprintf("guest %s: %s", g.Name, reason))
		}
	}
	if len(problems) > 0 {
		return nil, fault.New(fault.Mismatch, "%s", strings.Join(problems, "\n"))
	}
	return all, nil
}

// CheckSupport refuses a specification that none of the live nodes could run. Other nodes are checked
// when the cluster starts.
func CheckSupport(s *spec.Spec, nodes []*api.NodeInfo) error {
	_, err := unfit(s, slices.DeleteFunc(slices.Clone(nodes), func(n *api.NodeInfo) bool { return !n.GetAlive() }), nil)
	return err
}
