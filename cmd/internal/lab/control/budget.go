package control

import (
	"time"

	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/vmm/uffd"
)

// The budgets that a specification has by default, and the longest that it may have.
const (
	defaultPause = 10 * time.Second
	defaultSkew  = 5 * time.Second
	longest      = time.Hour
)

// AllowLongPauses raises the default budgets of a cluster that goes to the user's own lab, if that lacks userfaultfd.
// Memory that exceeds the room for copies is then stored in the pause. The user would learn only at the first
// checkpoint that this takes too long, and could not change the budgets without losing the guests.
func AllowLongPauses(op *verb.Operator, s *spec.Spec) {
	if _, applies := op.Remote.OwnLab(op.Env.Getenv); !applies || s.Policies.PauseBudget != defaultPause ||
		uffd.ProbeShared() == nil || uffd.ProbeAnonymous() == nil {
		return
	}
	if s.Policies.PauseBudget = longest; s.Policies.SkewBudget == defaultSkew {
		s.Policies.SkewBudget = longest
	}
}
