package apitest

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// budget limits each call and each pause. Only a node that hangs exceeds it.
const budget = 30 * time.Second

// call names a call that changes a node.
type call string

const (
	create     call = "CreateGuests"
	stepClocks call = "StepClocks"
	release    call = "ReleaseGuests"
	destroy    call = "DestroyGuests"
	prepare    call = "PrepareRound"
	cut        call = "CutRound"
	persist    call = "PersistRound"
	commit     call = "FinishRound(committed)"
	abort      call = "FinishRound(aborted)"
	prolong    call = "StayRound"
	resume     call = "StayRound(resume)"
	runOn      call = "StayRound(run_on)"
)

var (
	callsForGuests = []call{stepClocks, release, prepare, cut, persist, commit, abort} // they need existing guests
	fencedCalls    = append([]call{create, destroy, prolong, resume, runOn}, callsForGuests...)
)

// rig calls a node over gRPC as one coordinator does in one epoch. A changed copy of a rig sends other
// requests to the same node.
type rig struct {
	Node
	t      *testing.T
	client api.NodeClient
	fence  *api.Fence
	epoch  uint64
	cut    api.Cut
	stay   time.Duration
}

// newRig serves the node on loopback and returns a rig for its first round.
func newRig(t *testing.T, node Node) rig {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(append(faultgrpc.ServerOptions(), grpc.WaitForHandlers(true))...)
	api.RegisterNodeServer(server, node.Server)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // if it fails, so do the calls
	t.Cleanup(func() {
		server.Stop()
		serving.Wait()
	})
	conn, err := grpc.NewClient(listener.Addr().String(), append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return rig{Node: node, t: t, client: api.NewNodeClient(conn)}.as(1, 1).in(2)
}

// as returns the rig of another coordinator.
func (r rig) as(store, token uint64) rig {
	r.fence = &api.Fence{Store: store, Token: token}
	return r
}

// in returns the rig for another epoch.
func (r rig) in(epoch uint64) rig {
	r.epoch = epoch
	return r
}

// must makes the calls in order. Each of them must succeed.
func (r rig) must(calls ...call) {
	r.t.Helper()
	r.want(fault.None, calls...)
}

// want makes the calls in order. Each of them must end with the class.
func (r rig) want(class fault.Class, calls ...call) {
	r.t.Helper()
	for i, c := range calls {
		if _, err := r.send(c); fault.ClassOf(err) != class {
			r.t.Fatalf("call %d, %s in epoch %d: %v (class %v), want class %v", i+1, c, r.epoch, err, fault.ClassOf(err), class)
		}
	}
}

// image persists the round and returns the node's image.
func (r rig) image() *api.NodeImage {
	r.t.Helper()
	update, err := r.send(persist)
	if err != nil {
		r.t.Fatalf("%s in epoch %d: %v", persist, r.epoch, err)
	}
	return update.(*api.PersistRoundUpdate).GetImage()
}

// send makes a call and returns its reply, or the last update of its stream.
func (r rig) send(c call) (any, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), budget)
	defer cancel()
	round := &api.Round{Fence: r.fence, Cluster: r.Cluster, Epoch: r.epoch}
	switch c {
	case create:
		return last(r.client.CreateGuests(ctx, &api.CreateGuestsRequest{Fence: r.fence, Cluster: r.Cluster, Epoch: r.epoch, Guests: r.Guests}))
	case stepClocks:
		return r.client.StepClocks(ctx, &api.StepClocksRequest{Fence: r.fence, Cluster: r.Cluster})
	case release:
		return r.client.ReleaseGuests(ctx, &api.ReleaseGuestsRequest{Fence: r.fence, Cluster: r.Cluster})
	case destroy:
		return r.client.DestroyGuests(ctx, &api.DestroyGuestsRequest{Fence: r.fence, Cluster: r.Cluster})
	case prepare:
		ms := uint64(budget.Milliseconds())
		return r.client.PrepareRound(ctx, &api.PrepareRoundRequest{Round: round, Nodes: []string{r.Name}, Cut: r.cut, PauseBudgetMs: ms, SkewBudgetMs: ms,
			StayMs: uint64(r.stay.Milliseconds())})
	case cut:
		return r.client.CutRound(ctx, &api.CutRoundRequest{Round: round})
	case persist:
		return last(r.client.PersistRound(ctx, &api.PersistRoundRequest{Round: round}))
	case prolong, resume, runOn:
		return r.client.StayRound(ctx, &api.StayRoundRequest{Round: round, Resume: c == resume, RunOn: c == runOn})
	default:
		return r.client.FinishRound(ctx, &api.FinishRoundRequest{Round: round, Committed: c == commit})
	}
}

// last reads a stream to its end and returns its last message.
func last[T any](stream grpc.ServerStreamingClient[T], err error) (*T, error) {
	var previous, next *T
	for err == nil {
		previous = next
		next, err = stream.Recv()
	}
	if err != io.EOF {
		return nil, err
	}
	return previous, nil
}

func (r rig) status() *api.NodeInfo {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), budget)
	defer cancel()
	info, err := r.client.Describe(ctx, &api.DescribeRequest{})
	if err != nil {
		r.t.Fatal(err)
	}
	return info
}

// wantRunning checks that the node has exactly the guests with which it began, and that they run.
func (r rig) wantRunning() {
	r.t.Helper()
	runs := func(g *api.GuestStatus, spec *api.GuestSpec) bool {
		return g.Cluster == r.Cluster && g.Name == spec.Name && g.Epoch == 1 && g.State == api.GuestState_GUEST_STATE_RUNNING
	}
	if guests := r.status().Guests; !slices.EqualFunc(guests, r.Guests, runs) {
		r.t.Fatalf("guests %v, want the %d guests of epoch 1, running", guests, len(r.Guests))
	}
}
