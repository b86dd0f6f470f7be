package attempt_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

func TestRun_SaysWhenAutomaticCheckpointsFailAndWorkAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for range 100 {
		s.nodes[0].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "disk quota exceeded"))
	}
	j := s.admit(uid, "1", s.nodes[0]).script(every("1s")).running()
	s.await("the job reports the failure", func() bool {
		return j.said("automatic checkpoints fail") && j.mentions("disk quota exceeded")
	})
	s.nodes[0].Heal()
	must(t, j.checkpoint())
	s.await("the job reports the success", func() bool { return j.said("the problem with checkpoints is over") })
}

func TestRun_AsksAgainForItsTimeLimitSoon(t *testing.T) {
	t.Parallel()
	s, asked := newSite(t), new(atomic.Int32)
	j := s.admit(uid, "1", s.nodes[0]).script(func(c *attempt.Config) {
		c.End = func(context.Context) (time.Time, error) {
			if asked.Add(1) == 1 {
				return time.Time{}, errors.New("timed out")
			}
			return time.Time{}, nil
		}
	})
	s.await("the first question", func() bool { return j.said("cannot find out when") })
	waittest.Until(t, 45*time.Second, "the second question", func() bool { return asked.Load() > 1 })
}

func TestRun_IsRequeuedIfOtherGuestsTakeTheRoom(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.admit(uid+1, "2", s.nodes[0]).script(keyed("secret"), specified("guests: [{name: g, memory: 64MiB}]")).running()
	j := s.admit(uid, "1", s.nodes[0]).script(impatient)
	if result, err := j.wait(); err != nil || result != (attempt.Result{Outcome: attempt.Paused}) {
		t.Errorf("the job has ended with %+v and %v, want a pause", result, err)
	}
	if !j.mentions("other guests") || j.mentions("secret") {
		t.Error("the job must learn that there are other guests, but not whose")
	}
	_, err := s.admit(uid, "3", s.nodes[0]).script(impatient, specified("guests: [{name: g, memory: 128MiB}]")).wait()
	wantClass(t, err, fault.NoSpace, "no room")
}

func TestRun_LastCheckpointLetsAnAutomaticOneEnd(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	writing, aborted := make(chan struct{}), new(atomic.Bool)
	s.nodes[0].Inject(coordinatortest.Persist, func(ctx context.Context, work func() error) error {
		writing <- struct{}{}
		select { // nothing shows that the coordinator has the job's request, except an abort
		case <-ctx.Done():
			aborted.Store(true)
		case <-time.After(500 * time.Millisecond):
		}
		return work()
	})
	j := s.admit(uid, "1", s.nodes[0]).script(every("1s")).running()
	<-writing
	j.preempt()
	if aborted.Load() {
		t.Error("the automatic checkpoint was aborted")
	}
}
