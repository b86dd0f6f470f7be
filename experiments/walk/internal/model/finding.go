package model

import "fmt"

// Kind says which promise was broken.
type Kind string

// The kinds of findings.
const (
	WrongData      Kind = "wrong-data"      // a guest has a wrong page, block or code
	WrongInstant   Kind = "wrong-instant"   // it continues another instant than it should
	WrongFrames    Kind = "wrong-frames"    // a frame was lost, repeated, changed or overtaken
	Rebooted       Kind = "rebooted"        // it has booted again
	SilentGuest    Kind = "silent-guest"    // it is said to run, but does not answer, or gets no frames
	LostGuest      Kind = "lost-guest"      // it has ended without a cause
	SecondCopy     Kind = "second-copy"     // it runs or exists twice
	LongPause      Kind = "long-pause"      // it has stood without a reason, or for longer than was reported
	HalfPaused     Kind = "half-paused"     // it has stood for long while others of its cluster ran
	LostCheckpoint Kind = "lost-checkpoint" // a checkpoint has gone, unasked and unannounced
	LostWork       Kind = "lost-work"       // a restart has passed over an intact checkpoint
	Damage         Kind = "damage"          // something is damaged, or said to be, although the walk damages nothing
	MissingEvent   Kind = "missing-event"   // the history lacks an entry
	FailedStep     Kind = "failed-step"     // a step has failed in a way that no disturbance explains
	FailedRescue   Kind = "failed-rescue"   // a node that leaves has not saved what it had the time to save
	WrongVerdict   Kind = "wrong-verdict"   // a campaign or a fault reports something else than has happened
	Stuck          Kind = "stuck"           // the installation does not come to rest
	Crash          Kind = "crash"           // a daemon has crashed
	Leak           Kind = "leak"            // something is left after the last cluster, or of a campaign
)

// Finding is a broken promise.
type Finding struct {
	Kind Kind   `json:"kind"`
	Text string `json:"text"`
}

func (f *Finding) Error() string { return string(f.Kind) + ": " + f.Text }

// Found returns a finding of this kind.
func (k Kind) Found(format string, args ...any) error {
	return &Finding{Kind: k, Text: fmt.Sprintf(format, args...)}
}
