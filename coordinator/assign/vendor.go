package assign

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Vendors keeps guests on processors of the vendor on which they were saved. Under KVM, a guest has chosen its ways to
// make system calls and hypercalls, and its workarounds, for that vendor. The zero value asks for nothing.
type Vendors struct {
	Saved map[string]string // by guest; the others may run anywhere
	Any   bool              // another vendor is the last choice, instead of none
}

// insist is the hint for errors that Vendors.Any may avoid. It is also read after a recovery or a drain, which have no
// such flag.
const insist = "restart with --any-cpu-vendor, at the risk of crashes and wrong results"

// SavedVendors returns the vendors that images record, by guest.
func SavedVendors(images map[string]*api.GuestImage) map[string]string {
	vendors := map[string]string{}
	for guest, image := range images {
		var saved struct {
			Vendor string `json:"cpu_vendor"`
		}
		err := json.Unmarshal(image.GetMachine(), &saved) // the node reports a damaged description
		if err == nil && saved.Vendor != "" {
			vendors[guest] = saved.Vendor
		}
	}
	return vendors
}

// vendorDrawback says how a node suits a guest that was saved on a vendor, which may be empty.
func vendorDrawback(saved string, node *api.NodeInfo) drawback {
	switch has := node.GetCpuVendor(); {
	case saved == "" || has == saved:
		return drawback{}
	case has == "":
		return drawback{unknownVendor, "does not report its processor vendor"}
	default:
		return drawback{otherVendor, "has another processor vendor"}
	}
}

// forbids reports whether a guest must keep off a node.
func (v Vendors) forbids(guest string, node *api.NodeInfo) bool {
	return !v.Any && vendorDrawback(v.Saved[guest], node).weight == otherVendor
}

// exclude adds the forbidden nodes of each guest to cannot, the result of unfit.
//
// On error (mismatch) that leaves some guest without a node.
func (v Vendors) exclude(s *spec.Spec, nodes []*api.NodeInfo, on map[string]string, cannot map[string][]string) error {
	var stranded finding
	for _, g := range s.Guests {
		if v.Saved[g.Name] == "" {
			continue
		}
		bound, unsuited := cmp.Or(on[g.Name], g.Node), cannot[g.Name]
		var forbidden *api.NodeInfo
		allowed := false
		for _, n := range nodes {
			switch name := n.GetName(); {
			case bound != "" && bound != name, slices.Contains(unsuited, name):
			case v.forbids(g.Name, n):
				forbidden, cannot[g.Name] = cmp.Or(forbidden, n), append(cannot[g.Name], name)
			default:
				allowed = true
			}
		}
		if forbidden != nil && !allowed {
			stranded.add("guest %s was saved on a processor of vendor %s, but node %s has %s, and no other can take it",
				g.Name, v.Saved[g.Name], forbidden.GetName(), forbidden.GetCpuVendor())
		}
	}
	if stranded.guests == 0 {
		return nil
	}
	return fault.WithHint(fault.New(fault.Mismatch, "%s", stranded), "provide nodes of the same vendor, or "+insist)
}

// explain adds to the error of a placement that nodes were forbidden, if any were.
func (v Vendors) explain(err error, s *spec.Spec, nodes []*api.NodeInfo) error {
	if fault.ClassOf(err) != fault.NoSpace {
		return err
	}
	for _, g := range s.Guests {
		if i := slices.IndexFunc(nodes, func(n *api.NodeInfo) bool { return v.forbids(g.Name, n) }); i >= 0 {
			err = fmt.Errorf("%w (guest %s was saved on a processor of vendor %s, but node %s has %s)",
				err, g.Name, v.Saved[g.Name], nodes[i].GetName(), nodes[i].GetCpuVendor())
			return fault.WithHint(err, "make room on nodes of the same vendor, or "+insist)
		}
	}
	return err
}

// warnings names the guests of a layout whose node has another vendor, or may have one.
func (v Vendors) warnings(s *spec.Spec, seen inventory.Nodes, where map[string]string) (all []string) {
	var moved, unchecked finding
	for _, g := range s.Guests {
		saved := v.Saved[g.Name]
		if saved == "" {
			continue
		}
		switch node := seen.Find(where[g.Name]).Info; vendorDrawback(saved, node).weight {
		case otherVendor:
			moved.add("guest %s was saved on a processor of vendor %s, but node %s has %s, "+
				"so it may crash or compute wrong results", g.Name, saved, node.GetName(), node.GetCpuVendor())
		case unknownVendor:
			unchecked.add("guest %s was saved on a processor of vendor %s, and node %s does not report its own",
				g.Name, saved, node.GetName())
		}
	}
	for _, f := range []finding{moved, unchecked} {
		if f.guests > 0 {
			all = append(all, f.String())
		}
	}
	return all
}

// finding describes the first of several guests, and counts the others. A line for each would push the hint out of an
// error, which the API cuts off.
type finding struct {
	first  string
	guests int
}

func (f *finding) add(format string, args ...any) {
	if f.guests++; f.guests == 1 {
		f.first = fmt.Sprintf(format, args...)
	}
}

func (f finding) String() string {
	if f.guests > 1 {
		return fmt.Sprintf("%s (likewise for %s)", f.first, plural.Count(f.guests-1, "other guest"))
	}
	return f.first
}
