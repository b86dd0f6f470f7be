// Package health runs the health check of a container as Docker does (daemon/health.go), and on request.
package health

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"fermata/cmd/internal/container/plan"
)

// State is what the checks of one run of the program have shown.
type State int

// The states.
const (
	Starting State = iota
	Healthy
	Unhealthy
)

// Monitor follows one run of the program. Its exported fields are required.
//
// Concurrency: safe for use by several goroutines.
type Monitor struct {
	Plan  plan.Health
	Probe func() error
	Ended <-chan struct{} // closed at the end of the run
	Say   func(format string, args ...any)
	// First says that the program may have to set itself up. Databases run a temporary server for that, which frequent
	// checks would take for the real one. So Check runs none until a regular one has passed.
	First bool

	probing sync.Mutex // the authors of checks expect one at a time

	mu       sync.Mutex
	state    State // guarded by mu
	failures int   // in a row; guarded by mu
	passed   bool  // at some time; guarded by mu
	last     error // the last result that has counted; guarded by mu
}

// Run checks regularly, until the run ends.
func (m *Monitor) Run() {
	begun := time.Now()
	grace := func() time.Duration { // what is left of the start period
		if m.State() != Starting {
			return 0
		}
		return m.Plan.StartPeriod - time.Since(begun)
	}
	for {
		pause := m.Plan.Interval
		if left := grace(); left > 0 {
			pause = min(m.Plan.StartInterval, left)
		}
		select {
		case <-m.Ended:
			return
		case <-time.After(pause):
		}
		counts := grace() <= 0
		if err := m.check(); err != nil && counts && m.note(err) {
			m.Say("%s: %v", plan.Unhealthy, err)
		}
	}
}

// Check checks now. A success counts like a regular one. A failure does not, or asking often would use up the retries.
func (m *Monitor) Check() error {
	m.mu.Lock()
	passed, last := m.passed, m.last
	m.mu.Unlock()
	if m.First && !passed {
		return cmp.Or(last, errors.New("no regular health check has passed so far"))
	}
	return m.check()
}

func (m *Monitor) check() error {
	m.probing.Lock()
	defer m.probing.Unlock()
	err := m.Probe()
	if err == nil && m.note(nil) {
		m.Say("the container is healthy")
	}
	return err
}

// note counts the result of a check, and reports whether that changes the state.
func (m *Monitor) note(result error) bool {
	select {
	case <-m.Ended: // which has killed the check
		return false
	default:
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.state
	m.last, m.passed = result, m.passed || result == nil
	if m.failures++; result == nil {
		m.state, m.failures = Healthy, 0
	} else if m.failures >= m.Plan.Retries {
		m.state = Unhealthy
	}
	return m.state != before
}

// State returns the present state.
func (m *Monitor) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}
