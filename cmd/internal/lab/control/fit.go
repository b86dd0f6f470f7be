package control

import (
	"cmp"
	"time"

	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

// The budgets that a specification has by default, and the longest that it may have.
const (
	defaultPause = 10 * time.Second
	defaultSkew  = 5 * time.Second
	longest      = time.Hour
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
	}
	// Without userfaultfd, memory that exceeds the room for copies is stored in the pause. The user would learn only at
	// the first checkpoint that this takes too long, and could not change the budgets without losing the guests.
	if p := &s.Policies; p.PauseBudget == defaultPause && !capturesLive() {
		if p.PauseBudget = longest; p.SkewBudget == defaultSkew {
			p.SkewBudget = longest
		}
	}
	return nil
}

// capturesLive reports whether this user's agents can store memory while guests run.
func capturesLive() bool {
	return yama.Obstacle() == nil && (uffd.ProbeShared() == nil || uffd.ProbeAnonymous() == nil)
}
