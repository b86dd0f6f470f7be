package round

import (
	"errors"
	"fmt"
	"time"
)

// Errors with which a Member refuses a request, or a Lead refuses a reply. ErrFenced
// and ErrStaleEpoch belong to class stale, ErrBusy to class busy, and all others to
// class invalid.
var (
	// ErrFenced means that the token is smaller than the largest one seen, or that Prepare, Cut or Persist comes
	// from a coordinator that did not begin the round.
	ErrFenced = errors.New("coordinator has been replaced")
	// ErrStaleEpoch means that the epoch is older than the member's.
	ErrStaleEpoch = errors.New("epoch is over")
	// ErrBusy means that guests are still stopped for an older round. The member is resuming them.
	ErrBusy = errors.New("member is leaving an older round")
	// ErrOutOfOrder means Cut without Prepare, or Persist without Cut.
	ErrOutOfOrder    = errors.New("call does not fit the round's state")
	ErrContradiction = errors.New("outcome contradicts the one known")
	ErrNotMember     = errors.New("not a member of the round")
	ErrInvalid       = errors.New("invalid")
)

// Call is a call of the coordinator to a member.
type Call uint8

const (
	CallNone    Call = iota
	CallPrepare      // answered when the guests can be cut
	CallCut          // answered when the guests have been cut and run again
	CallPersist      // answered when the image is durable
	CallFinish       // answered when the outcome is journaled and the guests run
)

// String returns the call's name.
func (c Call) String() string {
	return enumText("call", uint8(c), "None", "Prepare", "Cut", "Persist", "Finish")
}

// Options are the operator's settings for a round. The Lead passes them to the members unchanged.
type Options struct {
	// PauseBudget is the longest time for which a guest may be gated and stopped. When it
	// ends, the guest runs again and the round fails.
	PauseBudget time.Duration
	// Cut selects how the cuts of all guests become one consistent cut.
	Cut Cut
	// SkewBudget limits how far apart the points of a coloured cut may be. A member waits
	// for the markers of the others for at most PauseBudget plus SkewBudget, from the
	// beginning of its own cut. It must not be negative.
	SkewBudget time.Duration
	// DiscardChannels leaves the channel state out of the image.
	DiscardChannels bool
	// Mode selects how the guests' memory is captured.
	Mode Mode
	// Full reads all memory, even if it has not changed since the last checkpoint.
	Full bool
	// Audit reads all memory and checks that the tracking of writes has missed none.
	Audit bool
	// LeavesOut says that the cluster's nodes that are not members are lost, and that all their guests have
	// powered off. Without it, a member refuses a round that lacks one of its peers.
	LeavesOut bool `json:",omitempty"`
	// GuestTimeout is the silence after which the guests take each other for dead, or 0.
	GuestTimeout time.Duration `json:",omitempty"`
	// Transient is set if the images go to the tiers of the nodes instead of the repository.
	Transient Transient `json:",omitzero"`
	// Stay makes the round a final one, unless it is 0. The guests then stay stopped after the cut, for this long and
	// again after each Member.Prolong.
	Stay time.Duration `json:",omitempty"`

	// LastChance says that the guests may not live to see another round. Members then save them even if a restart will
	// lack a file, and report that.
	LastChance bool `json:",omitempty"`
}

// Transient holds a member's options for a transient checkpoint; see package tier.
type Transient struct {
	BegunUnixNS int64
	Base        uint64 // never 0
	KeepFrom    uint64 // see tier.Keep
	Draining    uint64 // likewise
	Partner     string
	Address     string // of the partner
	Releases    bool   // the commit lets held frames leave the cluster
}

// IsTransient reports whether the round takes a transient checkpoint.
func (o Options) IsTransient() bool { return o.Transient.Base != 0 }

// Check returns an error if the options contradict each other.
func (o Options) Check() error {
	switch {
	case o.SkewBudget < 0:
		return errors.New("skew budget is negative")
	case o.Stay < 0 || o.Stay > 0 && o.Cut != CutBarrier:
		return errors.New("a final checkpoint stops all guests at once, so its cut is a barrier")
	case o.Audit && o.Mode == ModeStop:
		return errors.New("audit checks the tracking of writes, which mode stop does not use")
	case o.Audit && o.Full:
		return errors.New("audit compares memory with the last checkpoint, but full ignores that checkpoint; choose one of them")
	}
	return nil
}

// CutBudget returns the longest time for a member's cut, from the call until all channels are
// closed. Guests are stopped for that long only in a barrier cut.
func (o Options) CutBudget() time.Duration {
	if o.Cut == CutBarrier {
		return o.PauseBudget
	}
	return o.PauseBudget + o.SkewBudget
}

// Cut selects how the cuts of all guests become one consistent cut.
type Cut uint8

const (
	// CutColoured cuts each guest on its own. Frames carry the epoch of their sender, so no
	// guest waits for another.
	CutColoured Cut = iota
	// CutBarrier stops all guests of the cluster before any of them runs again.
	CutBarrier
)

var cutTexts = []string{"coloured", "barrier"}

// String returns the name of the cut on the command line.
func (c Cut) String() string { return enumText("cut", uint8(c), cutTexts...) }

// ParseCut returns the cut with the name text.
func ParseCut(text string) (Cut, error) {
	n, err := enumValue("cut", text, cutTexts)
	return Cut(n), err
}

// Mode selects how the memory of a guest is captured.
type Mode uint8

const (
	ModeAuto Mode = iota // live if the guest's memory can be write-protected, otherwise stop
	ModeLive             // write-protected during the pause, read while the guest runs
	ModeStop             // copied during the pause
)

var modeTexts = []string{"auto", "live", "stop"}

// String returns the name of the mode on the command line.
func (m Mode) String() string { return enumText("mode", uint8(m), modeTexts...) }

// ParseMode returns the mode with the name text.
func ParseMode(text string) (Mode, error) {
	n, err := enumValue("mode", text, modeTexts)
	return Mode(n), err
}

// Request is one call of the coordinator to one member.
type Request struct {
	Call    Call
	Round   ID
	Token   Token
	To      NodeID
	Members []NodeID // Prepare only: all members, including To; shared between requests, so nobody may change it
	Options Options  // Prepare only
	Outcome Outcome  // Finish only
}

// String returns the request in the form for scripts and logs.
func (r Request) String() string {
	if r.Call == CallFinish {
		return fmt.Sprintf("%s(%s, %s) token %d to %s", r.Call, r.Round, r.Outcome, r.Token, r.To)
	}
	return fmt.Sprintf("%s(%s) token %d to %s", r.Call, r.Round, r.Token, r.To)
}

// Result says how a call ended.
type Result uint8

const (
	ResultNone       Result = iota
	ResultDone              // the member has done the work
	ResultFailed            // the member refused or failed, and gave a reason; do not repeat the call
	ResultUnanswered        // no answer came, or the member was busy; repeat the call
)

// String returns the result's name.
func (r Result) String() string {
	return enumText("result", uint8(r), "none", "done", "failed", "unanswered")
}

// Reply is the answer to a call, or reports that none came.
type Reply struct {
	Call    Call
	Round   ID
	From    NodeID
	Result  Result
	Reason  string // why the call failed
	Payload []byte // successful Persist only: the payload of PersistDone
}

// String returns the reply in the form for scripts and logs.
func (r Reply) String() string {
	s := fmt.Sprintf("%s(%s) %s from %s", r.Call, r.Round, r.Result, r.From)
	if r.Reason != "" {
		s += ": " + r.Reason
	}
	return s
}
