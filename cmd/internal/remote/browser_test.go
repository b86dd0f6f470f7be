package remote

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// candidate is a coordinator that answers while leader has its number.
type candidate struct {
	api.UnimplementedOperatorServer
	number uint32
	leader *atomic.Uint32
}

func (c candidate) ListNodes(context.Context, *api.ListNodesRequest) (*api.ListNodesReply, error) {
	if c.leader.Load() != c.number {
		return nil, fault.New(fault.Unavailable, "this coordinator does not lead")
	}
	return &api.ListNodesReply{}, nil
}

func (c candidate) Browse(ctx context.Context, _ *api.BrowseRequest) (*api.BrowseReply, error) {
	_, err := c.ListNodes(ctx, nil)
	return &api.BrowseReply{Status: c.number}, err
}

func TestBrowser_LeavesADeposedLeader(t *testing.T) {
	var leader atomic.Uint32
	target := Target{Plaintext: true}
	for number := range uint32(2) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer(faultgrpc.ServerOptions()...)
		api.RegisterOperatorServer(server, candidate{number: number, leader: &leader})
		go func() { _ = server.Serve(l) }()
		defer server.Stop()
		target.Addresses = append(target.Addresses, l.Addr().String())
	}
	b := &Browser{Target: func() (Target, error) { return target, nil }}
	defer func() { _ = b.Close() }()
	for number := range uint32(2) {
		leader.Store(number)
		_, _ = b.Browse(t.Context(), &api.BrowseRequest{}) // notices the change
		if reply, err := b.Browse(t.Context(), &api.BrowseRequest{}); err != nil || reply.GetStatus() != number {
			t.Errorf("while %d leads: %v, %v", number, reply, err)
		}
	}
}
