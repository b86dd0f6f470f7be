package engine

import (
	"sync"

	"fermata/cmd/internal/campaign/outcome"
)

// schedule hands out the numbers of the plans that lack trials, the lowest first.
//
// Concurrency: several goroutines may call take and finish.
type schedule struct {
	wanted   func(outcome.Tally) int // trials of a plan, given its verdicts
	failFast bool
	lead     int // a plan that goes before all others; 0: none

	mu          sync.Mutex
	plans       []planState // guarded by mu, like all below
	first       int         // all plans before this index have had their trials
	failed      bool
	done, total int
}

type planState struct {
	outcome.Tally
	running int
}

func newSchedule(plans int, failFast bool, wanted func(outcome.Tally) int) *schedule {
	return &schedule{
		wanted: wanted, failFast: failFast, plans: make([]planState, plans), total: plans * wanted(outcome.Tally{}),
	}
}

// count notes a verdict. It ignores plans that a search has added. The caller holds mu, or is alone.
func (s *schedule) count(number int, v outcome.Verdict) {
	if number > len(s.plans) {
		return
	}
	p := &s.plans[number-1]
	s.total -= max(s.wanted(p.Tally), p.Trials())
	p.Count(v)
	s.total += max(s.wanted(p.Tally), p.Trials())
	s.done, s.failed = s.done+1, s.failed || v == outcome.Fail
}

// next returns the number of a plan that lacks a trial, or 0. The caller holds mu, or is alone.
func (s *schedule) next() int {
	lacks := func(p planState) bool {
		return p.Trials()+p.running < s.wanted(p.Tally) && (!s.failFast || !s.failed || p.Failed > 0)
	}
	if s.lead > 0 && lacks(s.plans[s.lead-1]) {
		return s.lead
	}
	for i := s.first; i < len(s.plans); i++ {
		switch p := s.plans[i]; {
		case lacks(p):
			return i + 1
		case i == s.first && p.running == 0:
			s.first++
		}
	}
	return 0
}

// over reports whether there is nothing to do. No trial may be running.
func (s *schedule) over() bool { return s.next() == 0 }

// take returns the plan of the next trial, or 0. A running trial that fails may bring more, which its caller takes.
func (s *schedule) take() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	number := s.next()
	if number > 0 {
		s.plans[number-1].running++
	}
	return number
}

// finish notes the verdict of a trial that was taken.
func (s *schedule) finish(number int, v outcome.Verdict) (done, total int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.plans[number-1].running--
	s.count(number, v)
	return s.done, s.total
}
