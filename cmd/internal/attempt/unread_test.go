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

// outage keeps a job from reading the console of its second guest.
type outage struct {
	hangs  bool // a stream neither delivers nor ends
	runsOn bool // the guests are saved, but not stopped
	asked  atomic.Bool
	copied atomic.Bool // the line of the first guest
	noted  atomic.Bool // the job has left word of a gap for its next attempt
}

func (o *outage) Write(line []byte) (int, error) {
	o.copied.Store(true)
	return len(line), nil
}

type outageConn struct {
	attempt.Conn
	*outage
}

func (c outageConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetGuest() == guests[0] {
		return c.Conn.Console(ctx, req, options...)
	}
	if c.asked.Store(true); c.hangs && req.GetFollow() {
		<-ctx.Done()
	}
	return nil, fault.New(fault.Unavailable, "the agent has ended")
}

func (c outageConn) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	req.ThenStop = !c.runsOn
	return c.Conn.TakeCheckpoint(ctx, req, options...)
}

// start returns a job whose first try to read the console has failed, or hangs.
func (o *outage) start(t *testing.T, poll time.Duration, changes ...func(*attempt.Config)) *job {
	t.Helper()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[:2]...).script(append(changes, func(c *attempt.Config) {
		c.Poll, c.Console, c.Missed = poll, o, func(error) { o.noted.Store(true) }
	}, through(func(conn attempt.Conn) attempt.Conn { return outageConn{conn, o} }))...).running()
	s.await("the job asks for the console", func() bool { return o.asked.Load() && o.copied.Load() })
	return j
}

func TestRun_NotesAGapIfAStoppedGuestsConsoleWasNotReadToItsEnd(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		hangs bool
		leave func(*job)
	}{
		"broken at a preemption": {false, func(j *job) { j.warnings <- attempt.Terminate }},
		"broken at an eviction":  {false, func(j *job) { j.site.leave(j.nodes[1]) }},
		"silent": {true, func(j *job) {
			j.warnings <- attempt.Walltime
			j.site.await("the job is saved", func() bool { return j.said("took") })
			j.warnings <- attempt.Terminate
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := &outage{hangs: c.hangs}
			j := o.start(t, 20*time.Millisecond)
			c.leave(j)
			_, err := j.wait()
			wantClass(t, err, fault.NoSpace, "the console of guest g2 may lack output")
			if !o.noted.Load() {
				t.Error("the next attempt will not know of the gap")
			}
		})
	}
}

func TestRun_NotesAGapIfASavedGuestRunsOnAndCannotBeRead(t *testing.T) {
	t.Parallel()
	o := &outage{runsOn: true}
	j := o.start(t, time.Second)
	j.warnings <- attempt.Walltime
	j.site.await("the job is saved", func() bool { return j.said("took") })
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.Aborted, "cannot be read")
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

// coordinatorOutage begins when a job asks for its last checkpoint. That call fails with the class in answer.
type coordinatorOutage struct {
	answer fault.Class
	begun  atomic.Bool
}

func (o *coordinatorOutage) install(c *attempt.Config) {
	through(func(conn attempt.Conn) attempt.Conn { return dyingConn{conn, o} })(c)
	dial := c.Dial
	c.Dial = func(ctx context.Context) (attempt.Conn, error) {
		if o.begun.Load() {
			return nil, fault.New(fault.Unavailable, "no coordinator leads")
		}
		return dial(ctx)
	}
}

type dyingConn struct {
	attempt.Conn
	*coordinatorOutage
}

func (c dyingConn) TakeCheckpoint(
	context.Context, *api.CheckpointRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	c.begun.Store(true)
	return nil, fault.New(c.answer, "the coordinator has ended")
}

func TestRun_NotesAGapIfItCannotLearnWhetherTheGuestsWereStopped(t *testing.T) {
	t.Parallel()
	for answer, gap := range map[fault.Class]bool{fault.Unknown: true, fault.Unavailable: false} {
		t.Run(answer.String(), func(t *testing.T) {
			t.Parallel()
			var o outage
			j := o.start(t, 20*time.Millisecond, printing("ready\n"), (&coordinatorOutage{answer: answer}).install)
			j.warnings <- attempt.Terminate
			if _, err := j.wait(); (err != nil) != gap || o.noted.Load() != gap {
				t.Errorf("the attempt has ended with %v; has it noted a gap? %t", err, o.noted.Load())
			}
		})
	}
}

// lostAnswer makes a last checkpoint end without an answer, and lets a node hang from then on.
type lostAnswer struct {
	attempt.Conn
	hang func()
}

func (c lostAnswer) TakeCheckpoint(
	context.Context, *api.CheckpointRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	c.hang()
	return nil, fault.New(fault.Unknown, "no answer")
}

func TestRun_PausesIfANodeHangsAndItsGuestsStillRun(t *testing.T) {
	t.Parallel()
	var o outage
	var j *job
	j = o.start(t, 20*time.Millisecond, through(func(conn attempt.Conn) attempt.Conn {
		return lostAnswer{conn, func() { // the site's timeouts.status is longer than the job can wait
			j.nodes[1].Inject(coordinatortest.Describe, func(ctx context.Context, _ func() error) error {
				<-ctx.Done()
				return ctx.Err()
			})
		}}
	}))
	j.warnings <- attempt.Terminate
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || o.noted.Load() {
		t.Errorf("the attempt has ended with %+v and %v; has it noted a gap? %t", result, err, o.noted.Load())
	}
}
