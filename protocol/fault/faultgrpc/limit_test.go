package faultgrpc_test

import (
	"net"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// echo replies with the number of packs in the request.
type echo struct{ api.UnimplementedNodeServer }

func (echo) CreateGuests(req *api.CreateGuestsRequest, stream grpc.ServerStreamingServer[api.CreateGuestsUpdate]) error {
	if len(req.GetPacks()) == 0 {
		return fault.New(fault.Invalid, "no packs")
	}
	return stream.Send(&api.CreateGuestsUpdate{DoneBytes: uint64(len(req.GetPacks()))})
}

// TestLimits_TakeThePacksOfTheLargestCheckpoint sends the names of more packs than any manifest
// has. A manifest may name 400,000 packs, and a restart sends all of them to each agent.
func TestLimits_TakeThePacksOfTheLargestCheckpoint(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(faultgrpc.ServerOptions()...)
	api.RegisterNodeServer(server, echo{})
	served := make(chan error, 1)
	go func() { served <- server.Serve(lis) }()
	defer func() {
		server.Stop()
		<-served
	}()
	conn, err := grpc.NewClient(lis.Addr().String(), append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	packs := slices.Repeat([]string{"0123456789abcdef0123456789abcdef"}, 1_000_000)
	for _, n := range []int{130_000, 400_000, len(packs)} {
		req := &api.CreateGuestsRequest{Cluster: "c", Packs: packs[:n]}
		stream, err := api.NewNodeClient(conn).CreateGuests(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if u, err := stream.Recv(); err != nil || u.GetDoneBytes() != uint64(n) {
			t.Errorf("sent %d packs: reply %v, error %v", n, u, err)
		}
	}
}
