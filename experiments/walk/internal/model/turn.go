package model

import (
	"time"

	"fermata/experiments/walk/internal/guest"
)

// Span is a time within which something has happened.
type Span struct{ From, To time.Time }

// Turn is all that was done and seen between two moments of rest.
type Turn struct {
	Span

	Taken    []Checkpoint // by commands that have succeeded
	Drained  []string     // clusters whose drain a command has reported
	Restores []Restore
	Boots    []Boot
	Deleted  []string // checkpoints that somebody has tried to delete
	Purged   []string // clusters of which somebody has tried to delete all checkpoints
	Forced   []string // clusters whose undrained work somebody has given up, which still takes an event
	Rules    []Rule   // that were applied or in force
	Ticking  []string // clusters with a schedule, whose checkpoints may come and go unseen

	Lossy    bool      // frames may have been lost
	Away     []string  // nodes whose tiers were out of reach for a while
	Wiped    []string  // nodes that have lost their tiers
	EtcdLost time.Time // when etcd went back to a snapshot; zero: it did not

	Unended  []string      // nodes that may have been unable to end guests
	Leaves   []Leave       // without a beginning or an end, one has that of the turn
	MaxStand time.Duration // without leave

	Copies  []Copy
	Probes  []Probe
	Listed  []Checkpoint // at the end
	Dropped []string     // texts of the events checkpoint-dropped
	Damage  []string     // whatever was said about damage
}

// Checkpoint is a checkpoint that exists or has existed.
type Checkpoint struct {
	ID, Cluster string
	Epoch       uint64
	Cut         Span
	Transient   bool
	Labelled    bool
	Final       bool // Cut is the span of a command which has reported that no guest ran after the cut

	Pauses map[string]time.Duration // by guest, as the command has reported them

	MayMissFrames []string // the guests whose cards on bridges may have lost frames, by its report
}

// Choice says who has chosen the checkpoint of a restore.
type Choice int

// The choices.
const (
	Named    Choice = iota // the operator
	Latest                 // Fermata, among all
	Recovery               // Fermata, among those of the present run
)

// Fresh is the source of a restore that takes a checkpoint for the purpose.
const Fresh = "fresh"

// Restore is an attempt to restart, roll back, branch or recover.
type Restore struct {
	Span    // without an end, it lasts until the guests next answer
	Cluster string
	Source  string // ID of the checkpoint; empty: unknown
	Choice  Choice
	Done    bool // otherwise, it may or may not have happened
	Final   bool // its source is a Fresh one after which no guest has run, so it undoes nothing
}

// Boot is an attempt to boot a guest.
type Boot struct {
	Span           // as in Restore
	Cluster, Guest string
	Done           bool
}

// Rule allows the deletion of stable checkpoints.
type Rule struct {
	Cluster      string // empty: all
	KeepLast     int
	KeepLabelled bool
}

// Probe is a request to a guest.
type Probe struct {
	Span
	Cluster, Guest string
	Stamp          guest.Stamp   // that it was given; 0: none
	Answer         *guest.Answer // nil: none came
}
