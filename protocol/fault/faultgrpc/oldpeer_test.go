package faultgrpc_test

import (
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// dialOld returns a connection to a server that has these services, but none of their methods.
func dialOld(t *testing.T, services ...grpc.ServiceDesc) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(faultgrpc.ServerOptions()...)
	for _, service := range services {
		s.RegisterService(&grpc.ServiceDesc{ServiceName: service.ServiceName}, nil)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = s.Serve(l) // its failure shows in the calls
	}()
	t.Cleanup(func() { s.Stop(); <-served })
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	conn, err := grpc.NewClient(l.Addr().String(), append(faultgrpc.DialOptions(), plaintext)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestFrom_OlderPeer(t *testing.T) {
	ctx := t.Context()
	conn := dialOld(t, api.Operator_ServiceDesc, api.Registry_ServiceDesc, api.Node_ServiceDesc)
	want := func(err error, daemon, method string) {
		t.Helper()
		hint := "upgrade all " + daemon + "s"
		text := "the " + daemon + " is too old for this request: it lacks the call " + method + "; " + hint
		if fault.ClassOf(err) != fault.Invalid || err.Error() != text || fault.HintOf(err) != hint {
			t.Errorf("error %v of class %s, want %q of class invalid", err, fault.ClassOf(err), text)
		}
	}
	_, err := api.NewOperatorClient(conn).CancelCheckpoint(ctx, &api.CancelCheckpointRequest{})
	want(err, "coordinator", "CancelCheckpoint")
	_, err = api.NewRegistryClient(conn).Register(ctx, &api.RegisterRequest{})
	want(err, "coordinator", "Register")
	stream, err := api.NewNodeClient(conn).CheckGuests(ctx, &api.CheckGuestsRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	want(err, "agent", "CheckGuests")
}

// An agent at the address that was given for the coordinator needs no upgrade.
func TestFrom_OtherDaemonIsNotTooOld(t *testing.T) {
	conn := dialOld(t, api.Node_ServiceDesc)
	_, err := api.NewOperatorClient(conn).CancelCheckpoint(t.Context(), &api.CancelCheckpointRequest{})
	if fault.ClassOf(err) != fault.Invalid || strings.Contains(err.Error(), "too old") {
		t.Errorf("error %v of class %s, want an unknown service of class invalid", err, fault.ClassOf(err))
	}
}
