package attempt_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestRun_FinishesIfItsGuestsWereOffBeforeItsLastCheckpoint(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script(alone, func(c *attempt.Config) { c.Poll = 3 * time.Second },
		through(func(conn attempt.Conn) attempt.Conn { return poweringOff{conn, s.nodes[0]} })).running()
	j.warnings <- attempt.Terminate
	if result, err := j.wait(); err != nil || result != (attempt.Result{}) || j.said("the last checkpoint has failed") {
		t.Errorf("the job has ended with %+v and %v", result, err)
	}
}

// poweringOff lets the only guest power off during a checkpoint, which its agent then refuses.
type poweringOff struct {
	attempt.Conn
	node *node
}

func (p poweringOff) TakeCheckpoint(
	context.Context, *api.CheckpointRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	p.node.EndAs(cluster, "g1", "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	return nil, fault.New(fault.Invalid, "guest g1 has ended")
}

// tornConn answers the second time like a coordinator that has read its record before it began to stop the guests.
type tornConn struct {
	attempt.Conn
	answers *atomic.Int32
}

func (c tornConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	answer, err := c.Conn.GetCluster(ctx, req, options...)
	if err == nil && c.answers.Add(1) == 2 {
		answer.Guests[0].State, answer.Recovery = api.GuestState_GUEST_STATE_DEAD, nil // as without automatic recovery
	}
	return answer, err
}

func TestRun_KeepsItsStreamsIfGuestsThatAreBeingStoppedLookFailed(t *testing.T) {
	t.Parallel()
	s, answers := newSite(t), new(atomic.Int32)
	torn := through(func(conn attempt.Conn) attempt.Conn { return tornConn{conn, answers} })
	j := s.admit(uid, "1", s.nodes[0]).script(torn).running()
	s.await("the job looks again", func() bool { return answers.Load() > 4 || j.ended() })
	j.preempt()
}

func TestRun_OpensABrokenStreamBeforeItStopsTheGuests(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit(alone, func(c *attempt.Config) { c.Poll = 3 * time.Second }).running()
	d.show("1\n")
	d.deaf.Store(true)
	d.print("g1", "2\n")
	d.await("the stream breaks", func() bool { return d.broken.Load() > 0 })
	d.hear()
	if j.preempt(); d.shown() != "1\n2\n" {
		t.Errorf("the output is %q", d.shown())
	}
}

func TestRun_ReadsGuestsThatItHasNotSeenBeforeItSucceeds(t *testing.T) {
	t.Parallel()
	d, replaced := newDirectory(t), make(chan struct{})
	j := d.holding(replaced)
	d.blind.Store(true)
	d.await("the job's look hangs", d.hangs.Load)
	d.print("g1", "held\nfermata-exit 0\n")
	must(t, j.checkpoint())
	j.rollBack("n2")
	d.print("g2", "fermata-exit 3\n")
	close(replaced)
	j.want(attempt.Result{Status: 3})
}

func TestRun_PausesDespiteStatusZeroIfItDoesNotKnowWhichGuestsWereStopped(t *testing.T) {
	t.Parallel()
	d, saved := newDirectory(t), make(chan struct{})
	d.answers = func(*api.Event) error {
		if !d.unheard.Swap(true) {
			close(saved)
		}
		return fault.New(fault.Unknown, "no answer")
	}
	j := d.holding(saved)
	d.print("g1", "held\nfermata-exit 0\n")
	j.warnings <- attempt.Terminate
	j.want(interrupted)
	if d.next(j).want(attempt.Result{}); d.shown() != "g1: ready\ng2: ready\ng1: held\n" {
		t.Errorf("the output is %q", d.shown())
	}
}

func TestRun_PausesIfANodeHangsAndItsGuestsStillRun(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	j := d.submit(failing(fault.Unknown, func() { // the site's timeouts.status is longer than the job can wait
		for _, n := range d.nodes {
			n.Inject(coordinatortest.Describe, func(ctx context.Context, _ func() error) error {
				<-ctx.Done()
				return ctx.Err()
			})
		}
	})).running()
	j.warnings <- attempt.Terminate
	j.want(interrupted)
	for guest, mark := range d.recall().Progress.Guests {
		if mark.Left.Unread {
			t.Errorf("the next attempt will fail for guest %s", guest)
		}
	}
}

func TestEvicted_NeedsNoEpochOfAnOlderCoordinator(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit(alone, intercepted{cluster: func(c *api.Cluster) { c.IncarnationEpoch = 0 }}.install).running()
	d.show("1\n")
	d.leave(j.nodes[0])
	if j.want(attempt.Result{Outcome: attempt.Paused, Evicted: true}); j.mentions("prints the rest") {
		t.Error("the job has said that its output lacks lines")
	}
}
