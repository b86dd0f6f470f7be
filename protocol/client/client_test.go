package client_test

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// The trials in experiments use the client with a real lab, and the tests of cmd/internal/remote cover its errors.

func TestMain(m *testing.M) {
	skipExamplesWithoutLab()
	goleak.VerifyTestMain(m)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serve runs a coordinator until the test ends or stop is called.
func serve(t *testing.T, operator api.OperatorServer) (addr string, stop func()) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer(append(faultgrpc.ServerOptions(), grpc.WaitForHandlers(true))...)
	api.RegisterOperatorServer(server, operator)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // fails only if the server was stopped before
	stop = func() {
		server.Stop()
		serving.Wait()
	}
	t.Cleanup(stop)
	return listener.Addr().String(), stop
}

func dial(t *testing.T, addresses ...string) *client.Client {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{Addresses: addresses, Plaintext: true})
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	return c
}

// coordinator puts its name into its answers.
type coordinator struct {
	api.UnimplementedOperatorServer
	name   string
	begun  chan *api.RestartRequest // has room for all requests
	silent bool                     // Restart never ends
}

func newCoordinator(name string) *coordinator {
	return &coordinator{name: name, begun: make(chan *api.RestartRequest, 4)}
}

func (*coordinator) ListNodes(context.Context, *api.ListNodesRequest) (*api.ListNodesReply, error) {
	return &api.ListNodesReply{}, nil
}

func (c *coordinator) ClearInjections(_ context.Context, req *api.ClearInjectionsRequest) (*api.Injections, error) {
	cleared := &api.Injection{Id: strings.Join(req.GetIds(), ","), Cluster: req.GetCluster(), By: c.name}
	return &api.Injections{Injections: []*api.Injection{cleared}}, nil
}

func (c *coordinator) Restart(req *api.RestartRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := stream.Send(&api.Event{Step: "check-guests"}); err != nil {
		return err
	}
	c.begun <- req
	if c.silent {
		<-stream.Context().Done()
		return stream.Context().Err()
	}
	return stream.Send(&api.Event{Result: &api.Event_Restart{Restart: &api.RestartReport{CheckpointId: req.GetFrom()}}})
}

// StartCluster sends the result of another call.
func (*coordinator) StartCluster(_ *api.StartClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	return stream.Send(&api.Event{Result: &api.Event_Restart{Restart: &api.RestartReport{}}})
}

// StopCluster sends no result.
func (*coordinator) StopCluster(*api.StopClusterRequest, grpc.ServerStreamingServer[api.Event]) error {
	return nil
}

func (*coordinator) Console(req *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	if req.GetGuest() == "cramped" {
		return stream.Send(&api.ConsoleChunk{Data: []byte("a part"), Incomplete: true})
	}
	if req.GetGuest() != "g1" {
		return fault.New(fault.NotFound, "no guest %s", req.GetGuest())
	}
	for _, data := range []string{"log", "", "in: "} {
		if err := stream.Send(&api.ConsoleChunk{Data: []byte(data)}); err != nil {
			return err
		}
	}
	if req.GetFollow() {
		<-stream.Context().Done()
	}
	return stream.Context().Err()
}

func TestConfig_RefusesBadAddresses(t *testing.T) {
	for want, config := range map[string]client.Config{
		"no address":           client.Site("certs"),
		"want host:port":       client.Site("certs", "head1"),
		"only loopback":        {Addresses: []string{"127.0.0.1:1", "192.0.2.1:7410"}, Plaintext: true},
		"the path of a socket": client.Lab("/" + strings.Repeat("d", 107)),
	} {
		if err := config.Check(); fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want an error (invalid) with %q", config.Addresses, err, want)
		}
	}
	if _, err := client.Dial(t.Context(), client.Config{Plaintext: true}); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("dial without an address: %v, want an error (invalid)", err)
	}
}

func TestRollback_IsRepeatedWithTheNextLeader(t *testing.T) {
	first, next := newCoordinator("first"), newCoordinator("next")
	first.silent = true
	firstAddr, stop := serve(t, first)
	nextAddr, _ := serve(t, next)
	c := dial(t, firstAddr, nextAddr)
	var report *api.RestartReport
	done := make(chan error)
	go func() {
		var err error
		report, err = c.Rollback(t.Context(), "demo@7")
		done <- err
	}()
	lost := <-first.begun
	stop()
	must(t, <-done)
	again := <-next.begun
	if report.GetCheckpointId() != "demo@7" || again.GetCluster() != "demo" || !again.GetRollback() {
		t.Errorf("report %v of request %v, want a rollback of demo to demo@7", report, again)
	}
	if lost.GetRequestId() == "" || again.GetRequestId() != lost.GetRequestId() {
		t.Errorf("request IDs %q and %q, want the same", lost.GetRequestId(), again.GetRequestId())
	}
	cleared, err := c.Clear(t.Context(), "demo", "a", "b")
	must(t, err)
	if got := cleared[0]; got.GetBy() != "next" || got.GetCluster() != "demo" || got.GetId() != "a,b" {
		t.Errorf("the following call cleared %v, want a and b of demo, by the next leader", got)
	}
}

func TestClient_FindsTheNextLeaderAfterAnError(t *testing.T) {
	firstAddr, stop := serve(t, newCoordinator("first"))
	nextAddr, _ := serve(t, newCoordinator("next"))
	c := dial(t, firstAddr, nextAddr)
	stop()
	if _, err := c.Clear(t.Context(), "demo"); err == nil || strings.Contains(err.Error(), "--") {
		t.Fatalf("call to a dead leader: %v, want an error that names no flag", err)
	}
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			if cleared, err := c.Clear(t.Context(), "demo"); err != nil || cleared[0].GetBy() != "next" {
				t.Errorf("the following call: %v, %v, want an answer of the next leader", cleared, err)
			}
		})
	}
	callers.Wait()
	must(t, c.Close())
	if _, err := c.Clear(t.Context(), "demo"); err == nil || !strings.Contains(err.Error(), "closed") {
		t.Errorf("call after Close: %v, want an error that says so", err)
	}
}

func TestClient_ReturnsAResultOrAnError(t *testing.T) {
	addr, _ := serve(t, newCoordinator("only"))
	c := dial(t, addr)
	if got, err := c.Start(t.Context(), "demo"); fault.ClassOf(err) != fault.Unknown {
		t.Errorf("result of another call: %v, %v, want an error (unknown)", got, err)
	}
	if got, err := c.Stop(t.Context(), "demo"); fault.ClassOf(err) != fault.Unknown {
		t.Errorf("no result: %v, %v, want an error (unknown)", got, err)
	}
	for _, id := range []string{"", "demo", "demo@", "@7", "de\xffmo@7"} {
		if got, err := c.Rollback(t.Context(), id); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("rollback to %q: %v, %v, want an error (invalid)", id, got, err)
		}
	}
	if _, err := c.Restart(t.Context(), nil); err != nil {
		t.Errorf("nil request: %v, want it sent as an empty one", err)
	}
}

func TestConsole_DoesNotEndWellIfItIsIncomplete(t *testing.T) {
	addr, _ := serve(t, newCoordinator("only"))
	console, err := dial(t, addr).Console(t.Context(), "demo", "cramped")
	must(t, err)
	defer console.Close()
	if got, err := io.ReadAll(console); string(got) != "a part" || fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("read %q, %v", got, err)
	}
}

func TestConsole_FollowsUntilItIsClosed(t *testing.T) {
	addr, _ := serve(t, newCoordinator("only"))
	c := dial(t, addr)
	console, err := c.Console(t.Context(), "demo", "g1")
	must(t, err)
	got := make([]byte, len("login: "))
	if _, err := io.ReadFull(console, got); err != nil || string(got) != "login: " {
		t.Errorf("read %q, %v, want the prompt", got, err)
	}
	must(t, console.Close())
	if _, err := console.Read(got); !errors.Is(err, context.Canceled) {
		t.Errorf("read after Close: %v, want it cancelled", err)
	}

	console, err = c.Console(t.Context(), "demo", "g9")
	must(t, err)
	defer console.Close()
	if _, err := io.ReadAll(console); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("read from an unknown guest: %v, want an error (not-found)", err)
	}
}
