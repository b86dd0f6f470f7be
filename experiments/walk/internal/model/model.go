// Package model judges a walk, without clocks or I/O. It knows which instant each guest must continue, and which
// checkpoints must still restart.
package model

import (
	"cmp"
	"time"

	"fermata/experiments/walk/internal/guest"
)

// Model is what the turns so far imply.
type Model struct {
	guests    []string // of each cluster
	stamps    map[member]register
	lossy     map[guest.Stamp]bool // the chain of frames may break while a guest has one of these
	begun     map[string]time.Time // by cluster: its present run began no later
	recovered map[string]bool      // by cluster: it has had a recovery

	known    map[string]Checkpoint // all that were ever seen
	listed   []Checkpoint          // after the last turn
	wiped    map[string]time.Time  // by node: when it last lost its tier
	etcdLost time.Time
	dropped  []string // as in Turn, of all turns
	previous Turn
}

type member struct{ cluster, guest string }

// New returns the model of an empty installation, whose clusters will all have these guests.
func New(guests []string) *Model {
	return &Model{
		guests: guests, stamps: map[member]register{}, lossy: map[guest.Stamp]bool{0: true},
		begun: map[string]time.Time{}, known: map[string]Checkpoint{}, wiped: map[string]time.Time{},
		recovered: map[string]bool{},
	}
}

// Judge adds a turn. The error is the gravest Finding in it.
func (m *Model) Judge(t Turn) error {
	m.learnCheckpoints(t)
	m.learnStamps(t)
	err := cmp.Or(m.judgeGuests(t), m.judgeDamage(t), m.judgeChoices(t), m.judgeDrains(t), m.judgeLosses(t),
		judgeCopies(t), judgeStands(t), judgePauses(t))
	m.listed, m.dropped = t.Listed, append(m.dropped, t.Dropped...)
	m.previous = t
	for _, r := range t.Restores {
		m.begun[r.Cluster] = t.To
		m.recovered[r.Cluster] = m.recovered[r.Cluster] || r.Choice == Recovery
	}
	for _, b := range t.Boots {
		m.begun[b.Cluster] = t.To
	}
	return err
}
