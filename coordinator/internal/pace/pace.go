// Package pace follows the progress events of a checkpoint, and estimates how long it still needs.
package pace

import (
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// evidence is how long a node must have stored before its speed counts.
const evidence = 2 * time.Second

// longest bounds an estimate, for a node that has hardly stored anything.
const longest = 24 * time.Hour

// Meter follows one piece of work.
//
// Concurrency: safe for use by several goroutines.
type Meter struct {
	begun time.Time // immutable

	mu       sync.Mutex
	advanced time.Time          // guarded by mu
	steps    map[position]stand // guarded by mu
}

// position is where progress is made.
type position struct{ step, node, guest string }

// stand is the progress at one position.
type stand struct {
	begun       time.Time
	done, total uint64 // bytes
}

// New returns a Meter for work that begins now.
func New(now time.Time) *Meter {
	return &Meter{begun: now, advanced: now, steps: map[position]stand{}}
}

// Note notes an event. Nodes also repeat their progress, which is no advance.
func (m *Meter) Note(e *api.Event, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	at := position{e.GetStep(), e.GetNode(), e.GetGuest()}
	s, known := m.steps[at]
	if known && e.GetDoneBytes() == s.done {
		return
	}
	if !known {
		s.begun = now
	}
	s.done, s.total, m.advanced = e.GetDoneBytes(), e.GetTotalBytes(), now
	m.steps[at] = s
}

// Stalled returns for how long the work has not advanced.
func (m *Meter) Stalled(now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return now.Sub(m.advanced)
}

// Storing reports whether a node has begun to store its part.
func (m *Meter) Storing() bool {
	return m.hasBeen(func(at position) bool { return at.step == string(round.StepPersist) && at.node != "" })
}

// Stored reports whether all nodes have stored their parts.
func (m *Meter) Stored() bool {
	return m.hasBeen(func(at position) bool { return at.step == string(round.StepCommit) })
}

func (m *Meter) hasBeen(there func(position) bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for at := range m.steps {
		if there(at) {
			return true
		}
	}
	return false
}

// Slowest returns the node that needs longest to store the rest of its part, and how long. The node is empty if none
// has stored for long enough to tell.
func (m *Meter) Slowest(now time.Time) (node string, rest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for at, s := range m.steps {
		spent := now.Sub(s.begun)
		if at.step != string(round.StepPersist) || s.done >= s.total || spent <= evidence {
			continue
		}
		its := time.Duration(min(float64(spent)*float64(s.total-s.done)/float64(max(s.done, 1)), float64(longest)))
		if its > rest {
			node, rest = at.node, its
		}
	}
	return node, rest
}

// Flight says how far a checkpoint has come, which earlier ones suggest to take the time usual. What stands still is
// expected to stand for as long again, so a checkpoint that hangs near its end does not look nearly complete.
func (m *Meter) Flight(usual time.Duration, now time.Time) life.Flight {
	elapsed, stalled := now.Sub(m.begun), m.Stalled(now)
	node, rest := m.Slowest(now)
	if node == "" || stalled > elapsed/2 { // its speed is unknown
		return life.Flight{Elapsed: elapsed, Rest: max(usual-elapsed, stalled)}
	}
	return life.Flight{Elapsed: elapsed, Rest: max(rest, stalled), Work: rest}
}
