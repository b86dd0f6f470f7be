// Package outcome describes what a campaign has found. Its types are the lines of a campaign's file of trials, the
// document that -o json prints, and the input of the reports.
//
// Every string may come from a guest or a user's file. It is valid UTF-8, but may contain control characters.
package outcome

import "time"

// Verdict is the result of a trial or a check.
type Verdict string

// Package verdict decides between them.
const (
	Pass         Verdict = "pass"
	Fail         Verdict = "fail"
	Inconclusive Verdict = "inconclusive" // the evidence for a pass is missing
)

// Campaign sums up the trials of a campaign. It does not contain them.
type Campaign struct {
	Name       string    `json:"name"`
	File       string    `json:"file"`
	Directory  string    `json:"directory"`  // of its results
	Checkpoint string    `json:"checkpoint"` // from which each trial starts
	Seed       uint64    `json:"seed,string"`
	Begun      time.Time `json:"begun"`
	Complete   bool      `json:"complete"` // every plan has had its trials
	Tally
	DurationUS uint64 `json:"duration_us"` // of all trials together
	// Of Trial.RewindUS.
	RewindMedianUS  uint64 `json:"rewind_median_us"`
	RewindLongestUS uint64 `json:"rewind_longest_us"`
	Plans           []Plan `json:"plans"` // that have had a trial, by number

	Control   *Plan       `json:"control,omitempty"` // the one among Plans that has no faults on purpose
	Loads     []LoadTally `json:"loads,omitempty"`
	PowerCuts PowerCuts   `json:"power_cuts,omitzero"`
	Sometimes []Sighting  `json:"sometimes,omitempty"`
	Goals     Goals       `json:"goals,omitempty"`
	Tree      []Twig      `json:"tree,omitempty"`    // of an exploration; each twig is followed by those that grow from it
	Crashes   []Instant   `json:"crashes,omitempty"` // whose states were checked
	Barren    bool        `json:"barren,omitempty"`  // it is an exploration without any new state

	LateFaults int `json:"late_faults,omitempty"` // see Fault.LateUS
	Retried    int `json:"retried,omitempty"`     // inconclusive trials that were left out, to be run again
}

// Verdict is that of the trials, but no pass if they leave Gaps, or crash states unchecked.
func (c Campaign) Verdict() Verdict {
	if v := c.Tally.Verdict(); v != Pass || len(c.Gaps()) == 0 && !c.LacksStates() {
		return v
	}
	return Inconclusive
}

// Gaps says why even trials that have all passed would not be enough.
func (c Campaign) Gaps() (gaps []string) {
	for _, pattern := range c.Unseen() {
		gaps = append(gaps, "sometimes: "+pattern)
	}
	if c.Complete {
		gaps = append(gaps, c.Goals.Missed()...)
	}
	if c.Barren {
		gaps = append(gaps, "a new state")
	}
	return gaps
}

// Unseen returns the patterns of "sometimes" that no trial of a complete campaign has shown.
func (c Campaign) Unseen() (patterns []string) {
	for _, s := range c.Sometimes {
		if s.Trials == 0 && c.Complete {
			patterns = append(patterns, s.Pattern)
		}
	}
	return patterns
}

// Sighting says how many trials, apart from the control, have shown a pattern.
type Sighting struct {
	Pattern string `json:"pattern"`
	Trials  int    `json:"trials"`
}

// LoadTally says in how many trials a step of the load has run, and in how many it has failed.
type LoadTally struct {
	Name   string `json:"name"`
	Trials int    `json:"trials"`
	Failed int    `json:"failed"`

	Failure string `json:"failure,omitempty"` // the first one
}

// PowerCuts counts those that have struck, and those among them that have lost a write of a disk.
type PowerCuts struct {
	Struck int `json:"struck"`
	Lossy  int `json:"lossy"`
}

// Tally counts verdicts.
type Tally struct {
	Passed       int `json:"passed"`
	Failed       int `json:"failed"`
	Inconclusive int `json:"inconclusive"`
}

// Plan is one sequence of faults with one seed, and the verdicts of its trials.
type Plan struct {
	Number int      `json:"number"` // from 1
	Name   string   `json:"name"`   // from the file, or such as "drawn 7"
	Faults []string `json:"faults"` // each as in Fault.Text; none in a control
	Tally
	// Trial is the number of its first trial with the verdict that the plan has as a whole.
	Trial int `json:"trial"`
	// Reason and Command are those of that trial.
	Reason  string `json:"reason,omitempty"`
	Command string `json:"command,omitempty"`
}

// Trial is one run of a plan. Its times count from Begun.
type Trial struct {
	Number     int       `json:"number"` // from 1; trials on branches may end out of order
	Plan       int       `json:"plan"`
	Name       string    `json:"name"` // of the plan
	Seed       uint64    `json:"seed,string"`
	Cluster    string    `json:"cluster"`
	Begun      time.Time `json:"begun"`
	RewindUS   uint64    `json:"rewind_us"`   // before it began: until its guests ran
	ConnectUS  uint64    `json:"connect_us"`  // from then until it began: logins for the load and the probes
	DurationUS uint64    `json:"duration_us"` // until its verdict
	Verdict    Verdict   `json:"verdict"`
	Reason     string    `json:"reason,omitempty"` // one line; empty if it has passed
	Faults     []Fault   `json:"faults"`
	Checks     []Check   `json:"checks"`
	Timeline   []Event   `json:"timeline"` // by AtUS
	Evidence   *Evidence `json:"evidence,omitempty"`
	Command    string    `json:"command,omitempty"` // that repeats it; empty if it has passed

	Loads []Load      `json:"loads,omitempty"`
	Shown []string    `json:"shown,omitempty"` // the patterns of "sometimes" that a console has shown
	Step  *Step       `json:"step,omitempty"`  // it belongs to an exploration
	Crash *CrashState `json:"crash,omitempty"` // it has checked this state

	Goals map[string]bool `json:"goals,omitempty"` // all that it knows of, and whether it has had each

	// Unproven has the loads that must run without faults before it can pass. Rejudge brings that and the verdict up to
	// date, given such runs by name. Stored trials have neither.
	Unproven []Load                                    `json:"-"`
	Rejudge  func(t *Trial, faultless map[string]Load) `json:"-"`
}

// Load is what became of a step of the load, in all its guests.
type Load struct {
	Name    string `json:"name"`
	Failure string `json:"failure,omitempty"` // the first one
	Pending bool   `json:"-"`                 // it was ended before it had a result of its own
}

// Setting is a key of a fault in a campaign's file, with its value.
type Setting struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Fault is a fault of a plan, and what became of it in a trial.
type Fault struct {
	Kind     string    `json:"kind"`
	Text     string    `json:"text"`             // as planned, such as "kill guests=leader for=1s at=2s"
	Settings []Setting `json:"settings"`         // the same, for programs
	Guests   []string  `json:"guests,omitempty"` // that its target turned out to be
	Injected bool      `json:"injected"`
	AtUS     uint64    `json:"at_us"`
	ForUS    uint64    `json:"for_us"`
	Hits     uint64    `json:"hits"`
	Details  []string  `json:"details,omitempty"`
	Problem  string    `json:"problem,omitempty"` // why it was not injected, or did not hit

	GuestHits  map[string]uint64 `json:"guest_hits,omitempty"`
	LostWrites uint64            `json:"lost_writes,omitempty"`
	LateUS     uint64            `json:"late_us,omitempty"` // how much later than planned it began, if over a second
}

// Check is the result of one check in one guest, or on the host.
type Check struct {
	Name       string  `json:"name"`
	Guest      string  `json:"guest,omitempty"` // empty: the host, or no guest was reached
	Verdict    Verdict `json:"verdict"`
	Reason     string  `json:"reason,omitempty"` // one line, such as "exit status 1"
	Output     string  `json:"output,omitempty"` // its last 4 KiB; empty if it has passed
	AtUS       uint64  `json:"at_us"`
	DurationUS uint64  `json:"duration_us"`
}

// EventKind says what an Event is.
type EventKind string

// The kinds of events.
const (
	LoadEvent    EventKind = "load"
	ProbeEvent   EventKind = "probe"
	ConsoleEvent EventKind = "console" // a line of a console that a pattern has matched
	FaultEvent   EventKind = "fault"
	HealEvent    EventKind = "heal"
	CheckEvent   EventKind = "check"
)

// Event is a moment or a span of time in a trial.
type Event struct {
	Kind       EventKind `json:"kind"`
	AtUS       uint64    `json:"at_us"`
	DurationUS uint64    `json:"duration_us"`     // 0: a moment
	Guest      string    `json:"guest,omitempty"` // empty: the host, or the whole cluster
	Text       string    `json:"text"`
	Verdict    Verdict   `json:"verdict,omitempty"` // of a check
}

// Evidence is what a failed trial keeps. Paths are relative to Campaign.Directory.
type Evidence struct {
	Consoles   []Console `json:"consoles,omitempty"`
	Captures   []string  `json:"captures,omitempty"`   // pcapng files, one for each network
	Checkpoint string    `json:"checkpoint,omitempty"` // taken after the checks
	Problems   []string  `json:"problems,omitempty"`   // what could not be kept, and why
}

// Console is what a guest has written to its console during a trial.
type Console struct {
	Guest string `json:"guest"`
	Path  string `json:"path"`
	Tail  string `json:"tail"` // its last 4 KiB
}
