package assign

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"fermata/coordinator/cpumodel"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

// The values of a guest's accel.
const (
	auto = "auto"
	kvm  = "kvm"
	tcg  = "tcg"
)

// FollowImages replaces accel auto by the accelerator under which each guest was saved. Its state loads under no other.
func FollowImages(s *spec.Spec, images map[string]*api.GuestImage) {
	for i := range s.Guests {
		g := &s.Guests[i]
		var saved struct{ Accel string }
		err := json.Unmarshal(images[g.Name].GetMachine(), &saved) // the node reports a damaged description
		if err == nil && g.Accel == auto && (saved.Accel == kvm || saved.Accel == tcg) {
			g.Accel = saved.Accel
		}
	}
}

// accelOn returns the accelerator that a guest gets on a node.
func accelOn(g spec.Guest, node *api.NodeInfo) string {
	return likelyAccel(g.Accel, []*api.NodeInfo{node})
}

// unsuitedProcessor says why a node's processor cannot run a guest, or returns "".
func unsuitedProcessor(g spec.Guest, node *api.NodeInfo) string {
	p := node.Processor(accelOn(g, node))
	if g.Accel == kvm && p == nil && !node.GetKvm() && node.Processor(tcg) != nil {
		return fmt.Sprintf("it needs KVM, which node %s does not have", node.GetName())
	}
	if has := uint64(p.GetPhysBits()); has != 0 && strings.Contains(g.CPU, "phys-bits=") {
		if needs := cpumodel.StatedPhysBits(g.CPU); needs > has {
			return fmt.Sprintf("it needs physical addresses of %d bits, but those of node %s have %d",
				needs, node.GetName(), has)
		}
	}
	return ""
}

// drawback is a reason to avoid a node that may be able to run a guest. The zero value is none.
type drawback struct {
	weight int
	text   string // follows "which"
}

// and returns both drawbacks as one.
func (d drawback) and(other drawback) drawback {
	if d.weight == 0 || other.weight == 0 {
		return drawback{d.weight + other.weight, cmp.Or(other.text, d.text)}
	}
	return drawback{d.weight + other.weight, d.text + " and " + other.text}
}

// Weights of drawbacks. Each missing feature weighs 1.
const (
	unknownFeatures = 1 << 10
	unknownVendor   = 1 << 12
	noRepository    = 1 << 15 // may pass, whereas a guest that boots without KVM stays without it
	otherVendor     = 1 << 18
	noKVM           = 1 << 20
)

// drawbacks returns the nodes that suit a guest less than the best of them does. tiered says that its cluster takes
// transient checkpoints. vendor is the one on which it was saved, if it needs that.
func drawbacks(g spec.Guest, nodes []*api.NodeInfo, tiered bool, vendor string) map[string]drawback {
	all, unlisted, anyListed := map[string]drawback{}, []string(nil), false
	for _, n := range nodes {
		p := n.Processor(accelOn(g, n))
		missing, listed := cpumodel.Missing(g.CPU, p)
		anyListed = anyListed || listed
		var d drawback
		switch {
		case g.Accel != tcg && !n.GetKvm():
			d = drawback{noKVM, "has no KVM"}
		case p == nil && len(missing) > 0:
			d = drawback{unknownFeatures, "does not report its CPU features"}
		case p != nil && !listed:
			unlisted = append(unlisted, n.GetName())
			fallthrough
		case len(missing) > 0:
			d = drawback{len(missing), "lacks the CPU features " + strings.Join(missing, ", ")}
		}
		if tiered && d.weight == 0 && n.GetTier().GetProblem() != "" {
			d = drawback{1, "cannot use its tier"}
		}
		all[n.GetName()] = d
	}
	least := math.MaxInt
	for _, n := range nodes {
		name := n.GetName()
		if anyListed && slices.Contains(unlisted, name) {
			all[name] = drawback{unknownFeatures, "has another kind of processor"}
		}
		all[name] = all[name].and(vendorDrawback(vendor, n))
		if n.GetRepositoryProblem() != "" {
			all[name] = all[name].and(drawback{noRepository, "cannot use the repository"})
		}
		least = min(least, all[name].weight)
	}
	for name, d := range all {
		if d.weight == least {
			delete(all, name)
		}
	}
	return all
}

// secondChoices returns the drawbacks of nodes for each guest that is not bound to one.
func secondChoices(s *spec.Spec, nodes []*api.NodeInfo, w Wishes) map[string]map[string]drawback {
	byKind, byGuest := map[[3]string]map[string]drawback{}, map[string]map[string]drawback{}
	for _, g := range s.Guests {
		if cmp.Or(w.On[g.Name], g.Node) != "" {
			continue
		}
		vendor := w.Vendors.Saved[g.Name]
		kind := [3]string{g.Accel, g.CPU, vendor}
		if byKind[kind] == nil {
			byKind[kind] = drawbacks(g, nodes, s.Policies.Checkpoint.Transient != spec.Never, vendor)
		}
		if len(byKind[kind]) > 0 {
			byGuest[g.Name] = byKind[kind]
		}
	}
	return byGuest
}
