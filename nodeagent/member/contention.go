package member

import (
	"os"
	"time"

	"fermata/nodeagent/internal/cputime"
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
		c.guestsRan += cputime.Process(g.Machine.PID()).Ran
	}
	c.agentWaited = cputime.Process(os.Getpid()).Waited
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
