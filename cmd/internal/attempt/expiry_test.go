package attempt_test

import (
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
)

const day = 24 * time.Hour

// leadAt replaces the coordinator by one whose date is wrong by so much.
func (s *site) leadAt(wrong time.Duration) *clockwork.FakeClock {
	clock := clockwork.NewFakeClockAt(time.Now().Add(wrong))
	s.reconfigure(func(c *coordinator.Config) { c.Clock, c.JobExpiry = clock, 30*day })
	return clock
}

// record returns the job's part of the cluster's record, and reports whether its checkpoints have been given up.
func (s *site) record() (_ store.Job, expired bool) {
	c, err := s.config.State.Store.Cluster(s.t.Context(), cluster)
	return c.Job, c.Job.Void || fault.ClassOf(err) == fault.NotFound
}

func TestExpiry_CountsTimeWhateverTheDate(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.leadAt(-3650 * day)
	s.admit(uid, "1", s.nodes[0]).script().running().preempt()
	var passed, waited time.Duration
	for _, wrong := range []time.Duration{0, 3650 * day} {
		clock := s.leadAt(wrong)
		s.await("another day is counted", func() bool {
			clock.Advance(3 * time.Hour)
			passed += 3 * time.Hour
			j, expired := s.record()
			if expired && passed < 30*day || j.Waited > passed {
				t.Fatalf("after %s: %s counted, expired %t", passed, j.Waited, expired)
			}
			counted := expired || j.Waited > waited+day
			if counted {
				waited = j.Waited
			}
			return counted
		})
	}
	clock := s.leadAt(-7300 * day)
	s.await("the checkpoints expire", func() bool {
		clock.Advance(10 * day)
		_, expired := s.record()
		return expired
	})
}

func TestRun_ContinuesAfterAnAttemptThatBeganInTheFuture(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.attempts = uint64(time.Now().Add(365 * day).UnixMilli())
	j := s.admit(uid, "1", s.nodes[0]).script().running()
	s.setWork(7)
	j.preempt()
	s.attempts = uint64(time.Now().UnixMilli())
	s.admit(uid, "1", s.nodes[1]).script().running()
	s.wantStep(7)
}
