// Package timeline runs the processes of a simulation in simulated time, one at a time and in a repeatable order.
package timeline

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
)

// Timeline holds the processes that sleep, and a log. The zero value is empty.
type Timeline struct {
	now       time.Duration
	processes []*process // the next to wake is last
	log       []string
}

// process is a coroutine. It runs until it sleeps.
type process struct {
	wakes time.Duration
	next  func() (time.Duration, bool)
	stop  func()
}

// Sleeper lets a process sleep. If it returns false, the process must end without any further effect.
type Sleeper func(time.Duration) bool

// Spawn adds a process.
func (t *Timeline) Spawn(body func(sleep Sleeper)) {
	p := &process{}
	p.next, p.stop = iter.Pull(func(yield func(time.Duration) bool) { body(yield) })
	t.wakeIn(p, 0)
}

// After adds a process that begins later, and never sleeps.
func (t *Timeline) After(d time.Duration, do func()) {
	t.wakeIn(&process{stop: func() {}, next: func() (time.Duration, bool) {
		do()
		return 0, false
	}}, d)
}

func (t *Timeline) wakeIn(p *process, d time.Duration) {
	p.wakes = t.now + max(d, 0)
	i, _ := slices.BinarySearchFunc(t.processes, p, func(o, p *process) int { return cmp.Compare(p.wakes, o.wakes) })
	t.processes = slices.Insert(t.processes, i, p)
}

// Next returns the time of the next Step. There must be a process.
func (t *Timeline) Next() time.Duration { return t.processes[len(t.processes)-1].wakes }

// Step runs the next process until it sleeps or ends.
func (t *Timeline) Step() {
	p := t.processes[len(t.processes)-1]
	t.processes, t.now = t.processes[:len(t.processes)-1], p.wakes
	if d, sleeps := p.next(); sleeps {
		t.wakeIn(p, d)
	}
}

// Stop ends all processes.
func (t *Timeline) Stop() {
	for _, p := range t.processes {
		p.stop()
	}
}

// Logf adds a line to the log.
func (t *Timeline) Logf(format string, args ...any) {
	t.log = append(t.log, fmt.Sprintf("%10.3f ", t.now.Seconds())+fmt.Sprintf(format, args...))
}

// Explain adds the seed, the time and the end of the log to the violation of an invariant, unless that is nil.
func (t *Timeline) Explain(seed uint64, violation error) error {
	if violation == nil {
		return nil
	}
	return fmt.Errorf("seed %d, time %s: %w\n%s",
		seed, t.now.Round(time.Millisecond), violation, strings.Join(t.log[max(len(t.log)-40, 0):], "\n"))
}

// Shrink returns faults with which a run still fails, and of which none can be removed.
func Shrink[F any](faults []F, fails func([]F) bool) []F {
	for i := 0; i < len(faults); i++ {
		if fewer := slices.Delete(slices.Clone(faults), i, i+1); fails(fewer) {
			faults, i = fewer, -1
		}
	}
	return faults
}
