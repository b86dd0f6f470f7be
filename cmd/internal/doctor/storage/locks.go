package storage

import (
	"cmp"

	"fermata/cmd/internal/doctor"
)

// reach says who sees a lock.
type reach int

const (
	unknown reach = iota
	nowhere
	thisMachine
	everywhere
)

// locks describes the locks of a mount, as its options promise them.
type locks struct {
	reach  reach
	remedy string // makes them reach everywhere
}

// check returns the outcome, given the error of a real query. The repository takes no locks, but images on the same
// mount are protected by them.
func (l locks) check(queried error) doctor.Check {
	const harmless = "checkpoints need none, but nothing stops "
	var v verdict
	switch {
	case queried != nil:
		v.warn(cmp.Or(l.remedy, "mount it with locks"), "none (%v); %sa write to a base image in use", queried, harmless)
	case l.reach == nowhere:
		v.warn(l.remedy, "none; %sa write to a base image in use", harmless)
	case l.reach == thisMachine:
		v.warn(l.remedy, "only within each machine; %sanother machine's write to a base image in use", harmless)
	case l.reach == everywhere:
		v.notes = []string{"supported"}
	default:
		v.notes = []string{"not known; checkpoints need none"}
	}
	return v.check("locks", "")
}
