package member

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// contention is a reading of counters that show how much the guests slow the agent down.
type contention struct {
	at          time.Time
	guestsRan   time.Duration // processor time of the guests
	agentWaited time.Duration // run-queue delay of the agent's threads
}

func (s *session) contention() contention {
	c := contention{at: time.Now()}
	for _, g := range s.guests {
		ran, _ := scheduled(g.Machine.PID())
		c.guestsRan += ran
	}
	_, c.agentWaited = scheduled(os.Getpid())
	return c
}

// discount corrects an estimate that was measured since an earlier reading for the time that the guests have taken from
// the agent, because they take none during their pause. That is no more than they have run, and no more than the
// agent has waited. With a fair scheduler, it is at most half of the time.
func (c contention) discount(before contention, estimate time.Duration) time.Duration {
	elapsed := max(c.at.Sub(before.at), 1)
	lost := min(c.guestsRan-before.guestsRan, c.agentWaited-before.agentWaited, elapsed/2)
	if c.agentWaited == 0 { // the kernel does not count
		lost = elapsed / 2
	}
	return time.Duration(float64(estimate) * (1 - float64(max(lost, 0))/float64(elapsed)))
}

// scheduled returns how long the threads of a process have run, and how long they have waited for a processor
// (Documentation/scheduler/sched-stats.rst).
func scheduled(pid int) (ran, waited time.Duration) {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid)) // fails only for a bad pattern
	for _, path := range paths {
		text, _ := os.ReadFile(path) // the thread may have ended
		var r, w time.Duration
		if _, err := fmt.Sscan(string(text), &r, &w); err == nil {
			ran, waited = ran+r, waited+w
		}
	}
	return ran, waited
}
