package round

// MemberPhase is the phase of a Member in its round.
type MemberPhase uint8

const (
	MemberIdle       MemberPhase = iota // no round yet
	MemberPreparing                     // guests run while the round is prepared
	MemberPrepared                      // guests run; waiting for Cut
	MemberCutting                       // guests are being cut
	MemberClosing                       // all guests have passed their points; waiting for saved state and markers
	MemberClosed                        // state saved and channels closed; guests are being resumed if necessary
	MemberResumed                       // guests run, unless the round is final; waiting for Persist
	MemberPersisting                    // guests run; the image is being written to the repository
	MemberPersisted                     // the image is durable; the outcome is not known
	MemberFinished                      // the outcome is known
	MemberFailing                       // the round has failed here; guests are being resumed
	MemberFailed                        // the round has failed here; guests run
)

var memberPhaseTexts = []string{"idle", "preparing", "prepared", "cutting", "closing", "closed", "resumed",
	"persisting", "persisted", "finished", "failing", "failed"}

// String returns the phase's name.
func (p MemberPhase) String() string { return enumText("phase", uint8(p), memberPhaseTexts...) }

// MarshalText returns String.
func (p MemberPhase) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads the text that MarshalText returns, and "stopped", the earlier name of
// MemberClosing.
func (p *MemberPhase) UnmarshalText(text []byte) error {
	if string(text) == "stopped" {
		*p = MemberClosing
		return nil
	}
	n, err := enumValue("phase", string(text), memberPhaseTexts)
	*p = MemberPhase(n)
	return err
}

// Journal is the state of a Member that must survive a restart of its agent. Each
// journal replaces the previous one.
//
// A Member writes no journal between MemberPreparing and MemberPersisted, so that a
// stopped guest never waits for a disk. An agent that restarts between these phases
// gives up the round and lets the guests run.
type Journal struct {
	Cluster string
	Token   Token // largest token seen
	Epoch   Epoch // epoch of the newest round that the member has heard of
	Lead    Token // token of the coordinator that began this round
	Phase   MemberPhase
	Outcome Outcome
	Payload []byte // payload of PersistDone, to repeat the answer to Persist
	Stays   bool   `json:",omitempty"` // a final round may still keep guests stopped
}
