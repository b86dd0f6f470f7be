// Package printed has the parts of the documents of "fermata -o json" that experiments read. It is for those that
// must run the command: they show or test it, or its process is part of what they measure. Others use protocol/client.
//
// A test in cmd/internal/view checks that the command prints every field.
package printed

// Checkpoint is printed by "checkpoint".
type Checkpoint struct {
	ID              string      `json:"id"`
	Cut             string      `json:"cut"`
	MaxPauseMS      float64     `json:"max_pause_ms"`
	MaxLostMS       float64     `json:"max_lost_ms"`
	SkewMS          float64     `json:"skew_ms"`
	ResumedMS       float64     `json:"resumed_ms"`
	DurableMS       float64     `json:"durable_ms"`
	RawBytes        uint64      `json:"raw_bytes"`
	NonZeroBytes    uint64      `json:"non_zero_bytes"`
	NewBytes        uint64      `json:"new_bytes"`
	StoredBytes     uint64      `json:"stored_bytes"`
	FramesRecorded  uint64      `json:"frames_recorded"`
	FramesDiscarded uint64      `json:"frames_discarded"`
	Networks        []string    `json:"networks"`
	Unrecorded      []string    `json:"bypassed"`
	OffFabric       []string    `json:"off_fabric"`
	Guests          []GuestPart `json:"guests"`
}

// GuestPart is one guest's part of a checkpoint.
type GuestPart struct {
	Name        string             `json:"name"`
	Node        string             `json:"node"`
	PauseMS     float64            `json:"pause_ms"`
	PhasesUS    map[string]float64 `json:"phases_us"`
	TakenBytes  uint64             `json:"taken_bytes"`
	WriteFaults uint64             `json:"write_faults"`
	FaultWaitMS float64            `json:"fault_wait_ms"`
}

// Checkpoints is printed by "checkpoints list".
type Checkpoints struct {
	Checkpoints []Checkpoint `json:"checkpoints"`
}

// Restart is printed by "restart" and "rollback".
type Restart struct {
	CheckpointID   string  `json:"checkpoint_id"`
	RestartMS      float64 `json:"restart_ms"`
	FramesInjected uint64  `json:"frames_injected"`
	Plan           []struct {
		Guest string `json:"guest"`
		Node  string `json:"node"`
	} `json:"plan"`
	Loads []struct {
		Guest  string `json:"guest"`
		Way    string `json:"way"`
		Reason string `json:"reason"`
	} `json:"loads"`
}

// Branches is printed by "branch".
type Branches struct {
	Branches []Restart `json:"branches"`
}

// Cluster is printed by "cluster show".
type Cluster struct {
	State     string  `json:"state"`
	Reason    string  `json:"reason"`
	Guests    []Guest `json:"guests"`
	Leftovers []Guest `json:"leftovers"` // of an earlier incarnation
	Schedule  struct {
		IntervalMS int `json:"interval_ms"`
	} `json:"checkpoint_schedule"`
	Recovery struct {
		Phase string `json:"phase"`
	} `json:"recovery"`
}

// Guest is a guest of a cluster.
type Guest struct {
	Name  string `json:"name"`
	Node  string `json:"node"`
	State string `json:"state"`
	PID   int    `json:"pid"`
	Epoch uint64 `json:"epoch"`
}

// Nodes is printed by "node list".
type Nodes struct {
	Nodes []Node `json:"nodes"`
}

// Node is one of Nodes.
type Node struct {
	Alive             bool   `json:"alive"`
	KVM               bool   `json:"kvm"`
	RepositoryProblem string `json:"repository_problem"`
	Cordon            string `json:"cordon"`
}

// Operations is printed by "operations list".
type Operations struct {
	Operations []struct {
		ID    string `json:"id"`
		State string `json:"state"`
	} `json:"operations"`
}
