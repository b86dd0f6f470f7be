package pages

import (
	"fermata/nodeagent/storage"
	"fermata/protocol/round"
)

// Way says how an object leaves its guest.
type Way int

// The ways out.
const (
	Live   Way = iota // it is read after the pause, and its writes are tracked
	Copied            // it is copied in the pause; fingerprints find what has not changed
	Fixed             // it never changes
)

// PlanWay returns the way of memory or a disk. copyable says whether it is a file, and obstacle why it cannot be
// captured live, as far as that is known. If the mode leaves no way, the error is obstacle.
func PlanWay(mode round.Mode, copyable bool, obstacle error) (Way, error) {
	switch {
	case copyable && (mode == round.ModeStop || mode == round.ModeAuto && obstacle != nil):
		return Copied, nil
	default:
		return Live, obstacle
	}
}

// Reason says why all data of an object is read. It is empty if only the changes are.
type Reason string

// First is the reason of an object that has never had a base.
const First Reason = "first live checkpoint"

const (
	copied     Reason = "copied during the pause"
	askedFull  Reason = "--full was given"
	askedAudit Reason = "--audit was given"
	diverged   Reason = "the previous checkpoint could not be stored, because a write was not tracked"
	incomplete Reason = "data of the previous checkpoint was damaged, deleted or compacted"
	offChain   Reason = "the checkpoint on which this one builds has it in another form"
)

// putPlan says how an object is stored; see repository.PutOptions.
type putPlan struct {
	build, patch, audit, fingerprint, ahead bool

	whole Reason
}

// planPut plans one object. unusable says why the round cannot build on its base, or is empty.
func planPut(o round.Options, lean bool, k key, unusable Reason) putPlan {
	p := putPlan{build: unusable == "" && !o.Full, fingerprint: k.way == Copied, whole: unusable}
	p.audit = p.build && o.Audit
	p.patch = p.build && k.way == Live && (k.Kind == storage.KindDiskData || lean)
	p.ahead = k.tracked() && !o.Full && !o.Audit
	switch {
	case k.way == Copied:
		p.whole = copied
	case o.Full:
		p.whole = askedFull
	case o.Audit:
		p.whole = askedAudit
	}
	return p
}
