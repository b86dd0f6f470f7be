package attempt_test

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// vanishing is a coordinator that answers no look once it has been asked for the last checkpoint.
type vanishing struct {
	answers     func(*api.Event) error // if set, it alters the result of that checkpoint
	gone, hangs atomic.Bool
}

func (v *vanishing) install(c *attempt.Config) {
	through(func(conn attempt.Conn) attempt.Conn { return vanishingConn{conn, v} })(c)
}

type vanishingConn struct {
	attempt.Conn
	*vanishing
}

func (v vanishingConn) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	v.gone.Store(true)
	return alteringConn{v.Conn, v.answers}.TakeCheckpoint(ctx, req, options...)
}

func (v vanishingConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if v.gone.Load() { // the watcher's streams stay open meanwhile
		v.hangs.Store(true)
		<-ctx.Done()
	}
	return v.Conn.GetCluster(ctx, req, options...)
}

func TestRun_TellsWhichGuestsWereStoppedIfTheCoordinatorStaysAway(t *testing.T) {
	t.Parallel()
	lost := func(*api.Event) error { return fault.New(fault.Unknown, "no answer") }
	for name, c := range map[string]struct {
		replaced bool
		answers  func(*api.Event) error
	}{
		"those that it knows": {false, nil}, "others": {true, nil}, "others, and the answer is lost": {true, lost},
		"others that may run on": {true, func(e *api.Event) error {
			e.GetCheckpoint().Stopped = false
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, v, seen := newSite(t), &vanishing{answers: c.answers}, new(outage)
			j := s.admit(uid, "1", s.nodes[:2]...).script(alone, v.install, func(c *attempt.Config) {
				c.Console = seen
			}).running()
			s.await("the job copies the console", seen.copied.Load)
			if !c.replaced {
				j.preempt()
				return
			}
			v.gone.Store(true)
			s.await("the job's look hangs", v.hangs.Load)
			must(t, j.checkpoint())
			j.rollBack("n2")
			j.warnings <- attempt.Terminate
			_, err := j.wait()
			wantClass(t, err, fault.NoSpace, "may lack output")
		})
	}
}

func TestRun_BelievesALookMoreThanTheAnswerToARepeatedRequest(t *testing.T) {
	t.Parallel()
	u, since := new(unfollowed), new(atomic.Uint64)
	j := u.start(t, through(func(conn attempt.Conn) attempt.Conn {
		return alteringConn{conn, func(e *api.Event) error {
			e.GetCheckpoint().Since, e.GetCheckpoint().Stopped = since.Load(), false
			return nil
		}}
	}))
	must(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		now, err := c.GetCluster(ctx, &api.GetClusterRequest{Name: cluster})
		since.Store(now.GetIncarnationEpoch())
		return err
	}))
	u.blind.Store(true)
	j.site.await("the job's look hangs", u.hangs.Load)
	must(t, j.checkpoint())
	j.rollBack("n2")
	if j.preempt(); u.output.String() != "guest g1 on n1\nguest g1 on n2\n" {
		t.Errorf("the output is %q", &u.output)
	}
}

// olderConn is a coordinator that names no incarnations. It goes away once it has shown a cluster that waits.
type olderConn struct {
	attempt.Conn
	gone *atomic.Bool
}

func (o olderConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if o.gone.Load() && req.GetSkipNodes() {
		return nil, fault.New(fault.Unavailable, "no coordinator leads")
	}
	c, err := o.Conn.GetCluster(ctx, req, options...)
	if err == nil {
		c.IncarnationEpoch, c.SavedInEpoch = 0, 0
		o.gone.CompareAndSwap(false, req.GetSkipNodes() && c.GetWaitsWith() != "")
	}
	return c, err
}

func TestEvicted_NeedsNoFurtherLookOfAnOlderCoordinator(t *testing.T) {
	t.Parallel()
	s, gone, seen := newSite(t), new(atomic.Bool), new(outage)
	older := through(func(conn attempt.Conn) attempt.Conn { return olderConn{conn, gone} })
	j := s.admit(uid, "1", s.nodes[0]).script(alone, older, func(c *attempt.Config) { c.Console = seen }).running()
	s.await("the job copies the console", seen.copied.Load)
	s.leave(j.nodes[0])
	if result, err := j.wait(); err != nil || !result.Evicted {
		t.Errorf("the attempt has ended with %+v and %v", result, err)
	}
}
