package spec

import (
	"slices"

	"fermata/protocol/api"
	"fermata/protocol/outside"
)

// OnFabric returns the names of the cluster's networks on the fabric.
func (s *Spec) OnFabric() (names []string) {
	for _, n := range s.Networks {
		if n.Bridge == "" {
			names = append(names, n.Name)
		}
	}
	return names
}

// Unrecorded returns the names of the cluster's networks that are bridges of the nodes.
func (s *Spec) Unrecorded() (names []string) {
	for _, n := range s.Networks {
		if n.Bridge != "" {
			names = append(names, n.Name)
		}
	}
	return names
}

// OffFabric returns the names of the guests that are, or may be, on networks outside the
// fabric.
func (s *Spec) OffFabric() (names []string) {
	for _, g := range s.GuestSpecs() {
		if g.GetAdopt() != "" || slices.ContainsFunc(g.GetNics(), func(n *api.NICSpec) bool { return n.GetBridge() != "" }) {
			names = append(names, g.GetName())
		}
	}
	return names
}

// Has reports whether a network has this policy for frames to the outside.
func (s *Spec) Has(p outside.Policy) bool {
	return slices.ContainsFunc(s.Networks, func(n Network) bool { return n.Outside == p })
}
