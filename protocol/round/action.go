package round

import "fmt"

// ActionKind is a kind of work that a Member gives to its driver.
type ActionKind uint8

const (
	ActionNone ActionKind = iota

	// PrepareGuests checks and reserves what the round needs, and write-protects
	// memory while the guests run. Answered with GuestsPrepared.
	PrepareGuests
	// GateAndDrain holds back frames to the guests, and waits until the guests
	// have taken the frames that were in flight to them. StopGuests follows.
	GateAndDrain
	// StopGuests stops every guest and takes in every frame that it has sent.
	// Answered with GuestsStopped.
	StopGuests
	// CutGuests cuts every guest on its own. It holds back frames to the guest,
	// waits until the guest has taken the frames in flight to it, stops it, takes in
	// the frames that it has sent, gives it the colour of the epoch, saves its state,
	// and lets it run. The driver makes sure that no guest is stopped for longer than
	// the pause budget. Answered with GuestsCut.
	CutGuests
	// SendMarkers sends a marker to each of Members, on the path of the frames
	// and behind them. A marker is never repeated: if it is lost, frames may have been
	// lost with it, and the round must fail. Not answered.
	SendMarkers
	// SaveState saves the device state and fixes the memory image. Answered with
	// StateSaved.
	SaveState
	// RecordChannels keeps the recorded frames as channel state and ends the
	// recording. ResumeGuests follows.
	RecordChannels
	// ResumeGuests lets every guest run and opens its gates. It may come more than
	// once, and even if no guest is stopped. It does not wait for the end of
	// StartPersist; see Queue.Overtake. Answered with GuestsResumed.
	ResumeGuests
	// StartPersist makes the image durable. Answered with PersistDone.
	StartPersist
	// KeepImage reports that the image is part of a committed checkpoint, so the node
	// need no longer remember which memory was written before it. It may come more than
	// once. Not answered.
	KeepImage
	// Abandon cancels the action in progress and drops the waiting actions of the
	// round. It waits for no earlier action. Neither Abandon
	// nor the cancelled action needs an answer.
	Abandon
	// DiscardImage frees everything that the node holds for the round. The next image
	// builds on an older one. Not answered.
	DiscardImage
	// ForgetImage frees the memory that the node holds for an image whose outcome it
	// will not learn. The driver must not remove data from the repository, because the
	// image may be committed. The next image builds on no earlier one. Not answered.
	ForgetImage
	// KeepStopped ends the cut of a final round in place of ResumeGuests. It checks that
	// no guest has run since its point, and lets none run. Answered with GuestsKept.
	KeepStopped
	// DropGuests makes the driver forget that it has kept guests stopped, because they
	// are about to be ended. Not answered.
	DropGuests
)

// String returns the kind's name.
func (k ActionKind) String() string {
	return enumText("action", uint8(k), "None", "PrepareGuests", "GateAndDrain", "StopGuests", "CutGuests", "SendMarkers", "SaveState",
		"RecordChannels", "ResumeGuests", "StartPersist", "KeepImage", "Abandon", "DiscardImage", "ForgetImage",
		"KeepStopped", "DropGuests")
}

// Step returns the first step that the action carries out, for errors and progress
// reports. It returns "" for actions that cannot fail.
func (k ActionKind) Step() Step {
	switch k {
	case PrepareGuests:
		return StepPrepare
	case GateAndDrain:
		return StepGate
	case StopGuests, CutGuests:
		return StepStop
	case SendMarkers:
		return StepMark
	case SaveState:
		return StepSaveDevices
	case RecordChannels:
		return StepRecordChannels
	case ResumeGuests, KeepStopped:
		return StepResume
	case StartPersist:
		return StepPersist
	default:
		return ""
	}
}

// Action is one piece of work for the driver of a Member.
type Action struct {
	Kind    ActionKind
	Round   ID
	Members []NodeID // PrepareGuests: all members; SendMarkers: all other members
	Options Options  // PrepareGuests, CutGuests and RecordChannels only
}

// String returns the action in the form for scripts and logs.
func (a Action) String() string { return fmt.Sprintf("%s(%s)", a.Kind, a.Round) }
