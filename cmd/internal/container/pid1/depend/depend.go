// Package depend lets the first start of a program wait for other guests. The guests ask each other, so that they need
// no command line that stays, and so that a checkpoint has all of it.
package depend

import (
	"fmt"
	"time"

	"fermata/cmd/internal/container/plan"
)

// askEvery is the time between two questions to a guest.
const askEvery = 200 * time.Millisecond

// Standing is how far the program of a guest has come.
type Standing byte

// The standings. Their numbers are in frames, and a refill may give the guests of a cluster inits of two releases.
const (
	Silent   Standing = iota
	Waiting           // for its own dependencies
	Starting          // it has been started, but its check has no result yet, or it is about to run again
	Unchecked
	Healthy
	Unhealthy
	Completed
	Failed
	Unstartable
)

// String completes a sentence that begins with the name of the guest.
func (s Standing) String() string {
	return [...]string{
		"does not answer", "has not started", "is starting", "runs without a health check", "is healthy", "is unhealthy",
		"has ended", "has failed", "cannot start",
	}[s]
}

// judge follows Compose, except that it keeps waiting for a required guest that is unhealthy. The times of a check are
// seldom meant for an emulated processor.
func judge(d plan.Dependency, s Standing) (met, hopeless bool) {
	switch {
	case s == Silent || s == Waiting || s == Unstartable:
		return false, s == Unstartable
	case d.Condition == plan.Healthy:
		return s == Healthy, s == Unchecked || s == Completed || s == Failed || s == Unhealthy && d.Optional
	case d.Condition == plan.Completed:
		return s == Completed, s == Failed
	}
	return true, false
}

// Await returns when each dependency has been met, or when a required one never will be. It calls tell whenever there
// is something new to say about the wait.
func (p *Peers) Await(open []plan.Dependency, tell func(string)) error {
	for told := ""; ; time.Sleep(askEvery) {
		var still []plan.Dependency
		var why string
		for _, d := range open {
			s := p.ask(d.Guest)
			state := fmt.Sprintf("%s to be %s, which %s", d.Guest, d.Condition, s)
			switch met, hopeless := judge(d, s); {
			case hopeless && !d.Optional:
				return fmt.Errorf("it needs %s", state)
			case hopeless:
				tell("no longer waits for " + state)
			case !met:
				still, why = append(still, d), "waits for "+state
			}
		}
		if open = still; len(open) == 0 {
			return nil
		}
		if why != told {
			tell(why)
			told = why
		}
	}
}
