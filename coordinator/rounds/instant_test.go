package rounds_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/round"
)

// cutListener stands for many nodes. It keeps their cut requests, and ends the round after the cut.
type cutListener struct {
	slowPreparer
	cuts chan *api.CutRoundRequest
}

func (cutListener) PrepareRound(context.Context, *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	return &api.PrepareRoundReply{}, nil
}

func (l cutListener) CutRound(_ context.Context, req *api.CutRoundRequest) (*api.CutRoundReply, error) {
	l.cuts <- req
	return &api.CutRoundReply{}, nil
}

func (cutListener) PersistRound(*api.PersistRoundRequest, grpc.ServerStreamingServer[api.PersistRoundUpdate]) error {
	return fault.New(fault.NoSpace, "the end")
}

// cutRequests returns what the members of a round are told about their cut.
func cutRequests(t *testing.T, members int, o round.Options) (all []*api.CutRoundRequest) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	listener := cutListener{cuts: make(chan *api.CutRoundRequest, members)}
	server := grpc.NewServer(faultgrpc.ServerOptions()...)
	api.RegisterNodeServer(server, listener)
	go func() { _ = server.Serve(l) }() // Stop ends it
	defer server.Stop()
	job := writersJob()
	for i := range members {
		job.Members = append(job.Members, deploy.Node{Name: fmt.Sprint("n", i), Address: l.Addr().String()})
	}
	job.Outcome, job.Options = &commitAll{}, o
	if err := writersDriver(t, 0).Run(t.Context(), t.Context(), job); err == nil || len(listener.cuts) != members {
		t.Fatalf("%d of %d members were cut, and the round ended with %v", len(listener.cuts), members, err)
	}
	for range members {
		all = append(all, <-listener.cuts)
	}
	return all
}

func TestCut_NamesOneInstantToManyMembers(t *testing.T) {
	instants := map[int64]bool{}
	for _, req := range cutRequests(t, 100, round.Options{PauseBudget: time.Second, SkewBudget: time.Second}) {
		instants[req.GetAtUnixNs()] = true
	}
	if len(instants) != 1 || instants[0] {
		t.Errorf("instants %v, want one", instants)
	}
}

func TestCut_WaitsOnlyWhereItHelps(t *testing.T) {
	for name, c := range map[string]struct {
		members int
		options round.Options
		most    time.Duration
	}{
		"few members": {2, round.Options{PauseBudget: time.Second, SkewBudget: time.Second}, 0},
		"small skew":  {20, round.Options{PauseBudget: time.Second, SkewBudget: time.Millisecond}, time.Millisecond / 4},
	} {
		for _, req := range cutRequests(t, c.members, c.options) {
			if got := req.Delay(time.Time{}); got > c.most {
				t.Errorf("%s: a member may wait for %s, want at most %s", name, got, c.most)
			}
		}
	}
}
