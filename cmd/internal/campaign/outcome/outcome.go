// Package outcome describes what a campaign has found. Its types are the lines of a campaign's file of trials, the
// document that -o json prints, and the input of the reports.
//
// Every string may come from a guest or a user's file. It is valid UTF-8, but may contain control characters.
package outcome

import "time"

// Verdict is the result of a trial or a check.
type Verdict string

// A failed check makes a trial fail, whatever else has happened in it.
const (
	Pass         Verdict = "pass"
	Fail         Verdict = "fail"
	Inconclusive Verdict = "inconclusive" // a fault did not hit, or a step did not run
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
