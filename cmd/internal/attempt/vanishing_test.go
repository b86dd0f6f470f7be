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
	events, err := v.Conn.TakeCheckpoint(ctx, req, options...)
	return alteredEvents{events, v.answers}, err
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
