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
