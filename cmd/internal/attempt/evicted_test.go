package attempt_test

import (
	"cmp"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// leave does what "fermata node leave" does on a node, and returns the checkpoint with which the cluster waits.
func (s *site) leave(n *node) string {
	s.t.Helper()
	conn, err := grpc.NewClient(s.config.Listen[0], n.id.DialOption(identity.RoleCoordinator, ""))
	must(s.t, err)
	defer func() { must(s.t, conn.Close()) }()
	req := &api.LeaveRequest{Node: n.id.Peer().Name, WithinMs: uint64(patience.Milliseconds())}
	events, err := api.NewRegistryClient(conn).Leave(s.t.Context(), req)
	must(s.t, err)
	result, err := client.Result(events, nil)
	must(s.t, err)
	all := result.GetDrain().GetClusters()
	if len(all) != 1 || !all[0].GetFinal() || all[0].GetProblem() != "" {
		s.t.Fatalf("the node has left with %v, want a final checkpoint", all)
	}
	return all[0].GetCheckpointId()
}

// wantRequeue checks that the attempt asks for its own requeue, and that the next one goes on at step on another node.
func (j *job) wantRequeue(saved string, step uint64) {
	j.site.t.Helper()
	want := attempt.Result{Outcome: attempt.Paused, Evicted: true}
	if result, err := j.wait(); err != nil || result != want {
		j.site.t.Fatalf("the attempt has ended with %+v and %v, want %+v", result, err, want)
	}
	if !j.mentions("the guests were saved as " + saved) {
		j.site.t.Errorf("the attempt has not named %s", saved)
	}
	j.epilog(j.nodes...)
	j.site.admit(uid, j.Id, j.site.nodes[2]).script().running()
	j.site.wantStep(step)
}

func TestEvicted_WatcherNoticesFirst(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[:2]...).script(working(func(ctx context.Context) (int, error) {
		<-ctx.Done()
		return 0, ctx.Err()
	})).running()
	s.setWork(7)
	j.wantRequeue(s.leave(s.nodes[1]), 7)
}

// busyConn leads to a coordinator that needs some seconds to describe a cluster, and does so only once. The watcher
// is the only one to ask again on the same connection.
type busyConn struct {
	attempt.Conn
	answered bool
	hangs    *atomic.Bool
}

func (c *busyConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if c.answered {
		c.hangs.Store(true)
		<-ctx.Done()
	}
	if deadline, _ := ctx.Deadline(); time.Until(deadline) < 3*time.Second {
		return nil, fault.New(fault.Deadline, "no answer in time")
	}
	c.answered = true
	return c.Conn.GetCluster(ctx, req, options...)
}

func TestEvicted_WorkNoticesFirst(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[:2]...)
	var hangs atomic.Bool
	j.script(working(func(ctx context.Context) (int, error) {
		err := wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { return len(s.epochs()) == 0, nil })
		return 0, cmp.Or[error](err, fault.New(fault.NotFound, "no guest g1"))
	}), func(c *attempt.Config) {
		c.Dial = func(ctx context.Context) (attempt.Conn, error) {
			conn, err := j.dial(ctx)
			return &busyConn{Conn: conn, hangs: &hangs}, err
		}
	}).running()
	s.await("the watcher hangs", hangs.Load)
	s.setWork(7)
	j.wantRequeue(s.leave(s.nodes[0]), 7)
}
