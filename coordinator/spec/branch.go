package spec

import (
	"slices"

	"fermata/protocol/fault"
)

// Branch returns the specification of a copy of the cluster that runs beside it, under another name. The copy has no
// policies that act without a command, so that it leaves nothing in the repository unless an operator asks for it.
//
// On error (Invalid): the copy would share a network or a QEMU with the original.
func (s *Spec) Branch(name string) (*Spec, error) {
	for _, g := range s.Guests {
		if g.Adopt != "" {
			return nil, fault.New(fault.Invalid, "guest %s is adopted, and Fermata cannot start a second QEMU for it", g.Name)
		}
	}
	for _, n := range s.Networks {
		if n.Uplink != "" || n.Bridge != "" {
			return nil, fault.New(fault.Invalid,
				"network %s reaches the bridge %s, where a branch would have the same addresses as its original",
				n.Name, n.Uplink+n.Bridge)
		}
	}
	branch := *s
	branch.Name, branch.Networks, branch.Guests = name, slices.Clone(s.Networks), slices.Clone(s.Guests)
	for i, n := range s.Networks {
		branch.Networks[i].Gateway = n.Gateway.forBranch()
	}
	branch.Policies.Inherit(Policies{})
	return &branch, nil
}
