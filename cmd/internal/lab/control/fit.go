package control

import (
	"cmp"

	"fermata/cmd/internal/rootless"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// Fit adapts a specification that goes to the user's own lab, and refuses what needs root there.
func Fit(op *verb.Operator, s *spec.Spec) error {
	if _, applies := op.Remote.OwnLab(op.Env.Getenv); !applies {
		return nil
	}
	for _, n := range s.Networks {
		if bridge := cmp.Or(n.Bridge, n.Uplink); bridge != "" {
			return fault.WithHint(fault.New(fault.Denied, "network %s needs the bridge %s, and only root's lab has bridges",
				n.Name, bridge), "give it a gateway with nat instead")
		}
		if n.Transport == spec.TransportKernel {
			return fault.WithHint(fault.New(fault.Denied, "network %s has the transport kernel, which only root's lab offers",
				n.Name), "write transport: auto")
		}
	}
	if !rootless.CapturesLive() { // the user could not change the budgets later without losing the guests
		rootless.AllowLongPauses(s)
	}
	return nil
}
