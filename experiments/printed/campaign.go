package printed

import "time"

// Tally counts the verdicts of trials.
type Tally struct {
	Passed       int `json:"passed"`
	Failed       int `json:"failed"`
	Inconclusive int `json:"inconclusive"`
}

// Trials returns how many verdicts there are.
func (t Tally) Trials() int { return t.Passed + t.Failed + t.Inconclusive }

// Campaign is printed by "campaign run".
type Campaign struct {
	Tally
	Plans []Plan `json:"plans"`
}

// Plan is a sequence of faults, with the verdicts of its trials.
type Plan struct {
	Tally
	Faults []string `json:"faults"`
	Reason string   `json:"reason"`
}

// Trial is a line of a campaign's trials.jsonl.
type Trial struct {
	Begun      time.Time `json:"begun"`
	RewindUS   uint64    `json:"rewind_us"`
	ConnectUS  uint64    `json:"connect_us"`
	DurationUS uint64    `json:"duration_us"`
	Verdict    string    `json:"verdict"`
}

// Rewound returns when the rewind for the trial has begun.
func (t Trial) Rewound() time.Time {
	return t.Begun.Add(-time.Duration(t.RewindUS+t.ConnectUS) * time.Microsecond)
}

// Ended returns when the trial has had its verdict.
func (t Trial) Ended() time.Time { return t.Begun.Add(time.Duration(t.DurationUS) * time.Microsecond) }

// Shrunk is printed by "campaign shrink".
type Shrunk struct {
	Before []string `json:"before"`
	Plan   Plan     `json:"plan"`
}
