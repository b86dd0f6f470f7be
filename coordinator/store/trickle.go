package store

import "time"

// Trickle names the round whose packs hold the memory that is stored ahead of a cluster's next checkpoint. With the
// zero value, there is none.
type Trickle struct {
	Epoch uint64    `json:"epoch"`
	After time.Time `json:"after"` // Checkpoints.Last when it began
}
