package rounds_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/rounds"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/wait"
)

// reporter is a node that prepares until ready returns true, and then refuses the cut.
type reporter struct {
	api.UnimplementedNodeServer
	step  uint64 // progress between two reports
	ready func() bool
	calls atomic.Uint64
}

func (n *reporter) PrepareRound(ctx context.Context, _ *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	calls := n.calls.Add(1)
	if n.ready() {
		return &api.PrepareRoundReply{}, nil
	}
	reply := &api.PrepareRoundReply{Preparing: true, DoneBytes: calls * n.step, TotalBytes: 2 << 40}
	return reply, wait.For(ctx, 10*time.Millisecond) // its work
}

func (*reporter) CutRound(context.Context, *api.CutRoundRequest) (*api.CutRoundReply, error) {
	return nil, fault.New(fault.NoSpace, "the cut was reached")
}

func (*reporter) FinishRound(context.Context, *api.FinishRoundRequest) (*api.FinishRoundReply, error) {
	return &api.FinishRoundReply{}, nil
}

// prepareWith runs a round on two nodes, and returns the last progress of prepare and the round's error.
func prepareWith(t *testing.T, limit time.Duration, n1, n2 *reporter) (last *api.Event, err error) {
	t.Helper()
	serve := func(name string, n *reporter) deploy.Node {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer(faultgrpc.ServerOptions()...)
		api.RegisterNodeServer(server, n)
		go func() { _ = server.Serve(l) }() // Stop ends it
		t.Cleanup(server.Stop)
		return deploy.Node{Name: name, Address: l.Addr().String()}
	}
	job := writersJob(serve("n1", n1), serve("n2", n2))
	job.Outcome = &commitAll{}
	job.Progress = func(e *api.Event) {
		if e.GetTotalBytes() > 0 {
			last = e
		}
	}
	pool := nodeconn.New(nil)
	defer func() { _ = pool.Close() }() // the result is known by then
	driver, err := rounds.New(rounds.Config{
		Nodes: pool, Prepare: limit, Cut: time.Minute, Persist: time.Minute, Finish: time.Minute,
		KeepAlive: time.Millisecond, Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer driver.Wait()
	err = driver.Run(t.Context(), t.Context(), job)
	return last, err
}

func TestPrepare_LastsWhileANodeMakesProgress(t *testing.T) {
	// The ready node is reminded at each tick of 100 ms, so its calls count the ticks.
	const limit, limitTicks = time.Second, 10
	n1 := &reporter{ready: func() bool { return true }}
	n2 := &reporter{step: 1 << 20, ready: func() bool { return n1.calls.Load() > limitTicks+4 }}
	last, err := prepareWith(t, limit, n1, n2)
	if fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("round: %v, want it to reach the cut", err)
	}
	if last.GetStep() != "prepare" || last.GetNode() != "n2" || last.GetDoneBytes() != 2<<40 {
		t.Errorf("last progress: %v, want all bytes of n2", last)
	}
}

func TestPrepare_EndsIfANodeAnswersWithoutProgress(t *testing.T) {
	n1, n2 := &reporter{ready: func() bool { return true }}, &reporter{ready: func() bool { return false }}
	if _, err := prepareWith(t, 200*time.Millisecond, n1, n2); fault.ClassOf(err) != fault.Deadline {
		t.Errorf("round: %v, want a deadline", err)
	}
}
