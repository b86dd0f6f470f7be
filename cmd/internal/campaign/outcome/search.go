package outcome

// Shrunk is the result of making the faults of a failed trial fewer, shorter and narrower.
type Shrunk struct {
	Trial   int      `json:"trial"`   // that has failed
	Check   string   `json:"check"`   // that had to fail again
	Before  []string `json:"before"`  // its faults, as in Fault.Text
	Trials  int      `json:"trials"`  // that the search took
	Minimal bool     `json:"minimal"` // the search came to its end within its budget
	// Plan is what remains. Its verdicts come from trials after the search, so they say how often it fails.
	Plan Plan   `json:"plan"`
	YAML string `json:"yaml"` // the plan as an entry of "plans" in a campaign's file
}

// Bisection is the interval of a cluster's checkpoints in which a check began to fail.
type Bisection struct {
	Cluster string   `json:"cluster"`
	Good    string   `json:"good"`   // the last checkpoint that passes; empty: none does
	Bad     string   `json:"bad"`    // the first that fails; empty: none does
	Judged  []Judged `json:"judged"` // oldest first
}

// Judged is a checkpoint with the verdicts of its trials.
type Judged struct {
	Checkpoint string `json:"checkpoint"`
	Tally
	Reason string `json:"reason,omitempty"`
}

// Signature describes a state of the guests. It has what each pattern of "explore" has matched last in each guest, and
// the answers of its probes.
type Signature map[string]string

// Step is the place of a trial in an exploration. Its faults are the whole path; it has injected the last phase.
type Step struct {
	From       int       `json:"from"` // the trial whose checkpoint it has started from; 0: the campaign's own
	Signature  Signature `json:"signature,omitempty"`
	Checkpoint string    `json:"checkpoint,omitempty"` // of its state, if that was new; it may have been deleted since
	Typed      []string  `json:"typed,omitempty"`      // the loads that are at work at consoles in that checkpoint
}

// Twig is a trial of an exploration that has reached a new state, or has failed.
type Twig struct {
	Trial   int      `json:"trial"`
	From    int      `json:"from"`  // as in Step
	Depth   int      `json:"depth"` // from 1
	Faults  []string `json:"faults"`
	Verdict Verdict  `json:"verdict"`
	News    []string `json:"news"`  // in what its signature differs from the one before; or why it has failed
	Tried   int      `json:"tried"` // trials that have started from it
}

// Write is one that a guest had not flushed when its power failed.
type Write struct {
	Number      int    `json:"number"` // from 1, disk by disk, and there oldest first
	Disk        string `json:"disk"`
	OffsetBytes uint64 `json:"offset_bytes"`
	Bytes       uint64 `json:"bytes"`

	Files []string `json:"files,omitempty"` // to which its blocks belong, if it is part of a Breach
}

// CrashState is one content that a guest's disks may have after a power cut.
type CrashState struct {
	Instant    int    `json:"instant"`              // see Instant.Number
	Lost       string `json:"lost"`                 // the numbers of the writes, such as "2,5-9" or "none"
	Checkpoint string `json:"checkpoint,omitempty"` // of the state; it is deleted if the trial has passed

	Typed []string `json:"typed,omitempty"` // the other guests in which a typed load may go on
}

// Instant is a power cut whose crash states are checked.
type Instant struct {
	Number    int    `json:"number"` // from 1
	Plan      int    `json:"plan"`
	Guest     string `json:"guest"`
	Unflushed int    `json:"unflushed"` // writes
	Tally            // of its states
	Whole     bool   `json:"whole"` // no state that was chosen is missing
	// Smallest is nil unless a state has failed.
	Smallest *Breach `json:"smallest,omitempty"`
}

// Breach is a set of lost writes that breaks a check, and that does not without any one of them.
type Breach struct {
	Trial  int     `json:"trial"`
	Check  string  `json:"check"`
	Lost   string  `json:"lost"` // as in CrashState
	Writes []Write `json:"writes"`

	Checkpoint string       `json:"checkpoint,omitempty"` // of its state
	Unnamed    []UnreadDisk `json:"unnamed,omitempty"`
}

// UnreadDisk is one on which the files of lost writes are unknown.
type UnreadDisk struct {
	Disk   string `json:"disk"`
	Reason string `json:"reason"`
}
