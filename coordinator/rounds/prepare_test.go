package rounds_test

import (
	"context"
	"net"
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

// slowPreparer is a node that needs several times the configured limit to prepare.
type slowPreparer struct{ api.UnimplementedNodeServer }

const prepareLimit = 100 * time.Millisecond

func (slowPreparer) PrepareRound(ctx context.Context, _ *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	if err := wait.For(ctx, 5*prepareLimit); err != nil {
		return nil, err
	}
	return nil, fault.New(fault.NoSpace, "the answer")
}

func (slowPreparer) FinishRound(context.Context, *api.FinishRoundRequest) (*api.FinishRoundReply, error) {
	return &api.FinishRoundReply{}, nil
}

func TestPrepare_WaitsLongerForMoreMemory(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(faultgrpc.ServerOptions()...)
	api.RegisterNodeServer(server, slowPreparer{})
	go func() { _ = server.Serve(l) }() // Stop ends it
	defer server.Stop()
	pool := nodeconn.New(nil)
	defer func() { _ = pool.Close() }() // the result is known by then
	driver, err := rounds.New(rounds.Config{
		Nodes: pool, Prepare: prepareLimit, Cut: time.Minute, Persist: time.Minute, Finish: time.Minute,
		Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer driver.Wait()
	job := writersJob(deploy.Node{Name: "n1", Address: l.Addr().String()})
	job.Outcome, job.MemoryBytes = &commitAll{}, 1<<40
	if err := driver.Run(t.Context(), t.Context(), job); fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("with guests of 1 TiB: %v, want the node's answer", err)
	}
}
