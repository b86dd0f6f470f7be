package rootless

import (
	"time"

	"fermata/coordinator/spec"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

// CapturesLive reports whether this user's agents can store memory while guests run.
func CapturesLive() bool {
	return yama.Obstacle() == nil && (uffd.ProbeShared() == nil || uffd.ProbeAnonymous() == nil)
}

// The budgets that a specification has by default, and the longest that it may have.
const (
	defaultPause = 10 * time.Second
	defaultSkew  = 5 * time.Second
	longest      = time.Hour
)

// AllowLongPauses raises the budgets of a specification that has chosen none. Without live capture, memory that exceeds
// the room for copies is stored in the pause, and the default would refuse every checkpoint of a large guest.
func AllowLongPauses(s *spec.Spec) {
	if p := &s.Policies; p.PauseBudget == defaultPause {
		if p.PauseBudget = longest; p.SkewBudget == defaultSkew {
			p.SkewBudget = longest
		}
	}
}
