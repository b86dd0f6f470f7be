package remote_test

import (
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait/waittest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// listNodes connects to target and makes one call.
func listNodes(ctx context.Context, target remote.Target) error {
	conn, err := remote.Dial(ctx, target)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.ListNodes(ctx, &api.ListNodesRequest{})
	return err
}

func TestDial_FindsTheLeader(t *testing.T) {
	follower, leader := operatortest.New(t), operatortest.New(t)
	follower.Fail = fault.New(fault.Unavailable, "not the leader")
	target := remote.Target{
		Addresses: []string{"127.0.0.1:1", follower.Address, leader.Address}, Plaintext: true,
	}
	if err := listNodes(t.Context(), target); err != nil {
		t.Fatal(err)
	}
	if len(follower.Requests()) == 0 || len(leader.Requests()) != 2 {
		t.Errorf("the follower was asked %d times, the leader %d times, want 1 and 2", len(follower.Requests()), len(leader.Requests()))
	}
}

func TestDial_WaitsForALeaderAndNamesEveryone(t *testing.T) {
	follower := operatortest.New(t)
	follower.Fail = fault.New(fault.Unavailable, "not the leader")
	ctx := &expiring{Context: t.Context(), done: make(chan struct{})}
	failed := make(chan error, 1)
	go func() {
		failed <- listNodes(ctx, remote.Target{Addresses: []string{"127.0.0.1:1", follower.Address}, Plaintext: true})
	}()
	// When the third request arrives, both addresses have returned an error at least twice.
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for len(follower.Requests()) < 3 {
		select {
		case <-tick.C:
		case err := <-failed:
			t.Fatalf("gave up after %d rounds: %v", len(follower.Requests()), err)
		}
	}
	close(ctx.done)
	err := <-failed
	if fault.ClassOf(err) != fault.Unavailable || !strings.Contains(err.Error(), "127.0.0.1:1") || !strings.Contains(err.Error(), "not the leader") {
		t.Errorf("%v of class %v, want unavailable with the last error of both addresses", err, fault.ClassOf(err))
	}
}

// expiring is a context whose deadline passes when the test says so.
type expiring struct {
	context.Context
	done chan struct{}
}

func (e *expiring) Done() <-chan struct{} { return e.done }

func (e *expiring) Err() error {
	select {
	case <-e.done:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func TestDial_RefusalEndsTheSearch(t *testing.T) {
	refusing := operatortest.New(t)
	refusing.Fail = fault.New(fault.Denied, "no")
	err := listNodes(t.Context(), remote.Target{Addresses: []string{refusing.Address, "127.0.0.1:1"}, Plaintext: true})
	if fault.ClassOf(err) != fault.Denied || len(refusing.Requests()) != 1 {
		t.Errorf("%v after %d calls", err, len(refusing.Requests()))
	}
}

// installation creates a certificate authority, and starts a coordinator that listens on TCP
// and on a unix socket. It returns the directory of the certificates and both addresses.
func installation(t *testing.T) (certs, tcp, unix string) {
	t.Helper()
	certs = t.TempDir()
	if err := identity.CreateCA(certs, 0); err != nil {
		t.Fatal(err)
	}
	for _, r := range []identity.Request{
		{Role: identity.RoleCoordinator, Name: "head1"},
		{Role: identity.RoleOperator, Name: "alice"},
		{Role: identity.RoleAgent, Name: "node1"},
	} {
		if _, err := identity.Issue(certs, r, filepath.Join(certs, string(r.Role))); err != nil {
			t.Fatal(err)
		}
	}
	id, err := identity.Load(filepath.Join(certs, "coordinator.crt"), filepath.Join(certs, "coordinator.key"), filepath.Join(certs, "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	server := operatortest.New(t, id.ServerOptions(identity.ServiceRules())...)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server.Serve(t, listener, append([]grpc.ServerOption{}, id.ServerOptions(identity.ServiceRules())...)...)
	return certs, listener.Addr().String(), server.Address
}

func TestDial_WithCertificates(t *testing.T) {
	certs, tcp, unix := installation(t)
	files := func(role string) identity.Files {
		return identity.Files{
			Cert: filepath.Join(certs, role+".crt"), Key: filepath.Join(certs, role+".key"), CA: filepath.Join(certs, "ca.crt"),
		}
	}
	for _, addr := range []string{tcp, unix} {
		if err := listNodes(t.Context(), remote.Target{Addresses: []string{addr}, Files: files("operator")}); err != nil {
			t.Errorf("%s: %v", addr, err)
		}
	}
	if err := listNodes(t.Context(), remote.Target{Addresses: []string{tcp}, Files: files("agent")}); fault.ClassOf(err) != fault.Denied {
		t.Errorf("as an agent: %v, want class denied", err)
	}
	stranger, _, _ := installation(t)
	foreign := identity.Files{
		Cert: filepath.Join(stranger, "operator.crt"), Key: filepath.Join(stranger, "operator.key"), CA: filepath.Join(stranger, "ca.crt"),
	}
	plainServer := operatortest.New(t)
	absent := files("operator")
	absent.Cert = filepath.Join(certs, "nobody.crt")
	for _, c := range []struct {
		name   string
		target remote.Target
		class  fault.Class
		says   []string
	}{
		{"plain text to TLS", remote.Target{Addresses: []string{tcp}, Plaintext: true}, fault.Invalid, []string{tcp, "requires certificates", "--plaintext", "--lab"}},
		{"TLS to plain text", remote.Target{Addresses: []string{plainServer.Address}, Files: files("operator")}, fault.Invalid, []string{"does not use certificates", "--plaintext"}},
		{"another authority", remote.Target{Addresses: []string{tcp}, Files: foreign}, fault.Denied, []string{foreign.CA, "cannot verify", "--ca"}},
		{"no certificate", remote.Target{Addresses: []string{tcp}, Files: absent}, fault.Denied, []string{absent.Cert, "does not exist", "--cert", "certs issue"}},
		{"nobody there", remote.Target{Addresses: []string{"127.0.0.1:1"}, Plaintext: true}, fault.Unavailable, []string{"cannot reach the coordinator at 127.0.0.1:1", "connection refused", "--coordinator"}},
		{"one of two", remote.Target{Addresses: []string{"127.0.0.1:1", tcp}, Plaintext: true}, fault.Invalid, []string{"requires certificates"}},
	} {
		err := listNodes(t.Context(), c.target)
		if fault.ClassOf(err) != c.class {
			t.Errorf("%s: %v of class %v, want %v", c.name, err, fault.ClassOf(err), c.class)
		}
		for _, word := range c.says {
			if err == nil || !strings.Contains(err.Error(), word) {
				t.Errorf("%s: %v, want %q in it", c.name, err, word)
			}
		}
	}
}

// TestDial_AnswersStayAsTheyAre: if the coordinator reports that it cannot reach a node, the
// error must not say that the coordinator cannot be reached.
func TestDial_AnswersStayAsTheyAre(t *testing.T) {
	server := operatortest.New(t)
	const answer = `create-guests on node n2: connection error: desc = "transport: Error while dialing: dial tcp 10.99.0.12:7420: connect: connection refused"`
	server.Fail = fault.New(fault.Unavailable, answer)
	conn, err := remote.Dial(t.Context(), remote.Target{Addresses: []string{server.Address}, Plaintext: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, unary := conn.ListNodes(t.Context(), &api.ListNodesRequest{})
	stream, err := conn.StartCluster(t.Context(), &api.StartClusterRequest{Name: "demo"})
	if err != nil {
		t.Fatal(err)
	}
	_, streamed := stream.Recv()
	for what, err := range map[string]error{"unary": unary, "stream": streamed} {
		if fault.ClassOf(err) != fault.Unavailable || err.Error() != answer {
			t.Errorf("%s call: %v of class %v, want the answer of the coordinator", what, err, fault.ClassOf(err))
		}
	}
}

// deaf is a coordinator that begins to start clusters and to take checkpoints, but never finishes.
type deaf struct {
	api.UnimplementedOperatorServer
}

func (deaf) StartCluster(_ *api.StartClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := stream.Send(&api.Event{Step: "create-guests"}); err != nil {
		return err
	}
	<-stream.Context().Done()
	return stream.Context().Err()
}

func (deaf) TakeCheckpoint(_ *api.CheckpointRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	return deaf{}.StartCluster(nil, stream)
}

func (deaf) ListNodes(context.Context, *api.ListNodesRequest) (*api.ListNodesReply, error) {
	return &api.ListNodesReply{}, nil
}

// TestDial_CoordinatorDiesDuringACommand: if that also happens to the repeated request, nobody knows
// whether the command took effect, and the error says how to find out.
func TestDial_CoordinatorDiesDuringACommand(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, served := grpc.NewServer(), make(chan error, 1)
	api.RegisterOperatorServer(server, deaf{})
	cut := &cutting{Listener: listener}
	go func() { served <- server.Serve(cut) }()
	defer func() {
		server.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}()
	conn, err := remote.Dial(t.Context(), remote.Target{Addresses: []string{listener.Addr().String()}, Plaintext: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := conn.StartCluster(t.Context(), &api.StartClusterRequest{Name: "demo"})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := stream.Recv(); err != nil {
			t.Fatal(err)
		}
		cut.sever()
	}
	_, err = stream.Recv()
	if fault.ClassOf(err) != fault.Unknown {
		t.Errorf("%v of class %v, want unknown-outcome", err, fault.ClassOf(err))
	}
	for _, words := range []string{"lost the connection to the coordinator at " + listener.Addr().String(), "next leader", "fermata cluster show demo"} {
		if err == nil || !strings.Contains(err.Error(), words) {
			t.Errorf("%v, want %q in it", err, words)
		}
	}
}

// cutting is a listener that can break the connections it has accepted.
type cutting struct {
	net.Listener
	mu   sync.Mutex
	open map[net.Conn]bool // accepted and not closed yet; guarded by mu
}

func (c *cutting) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		c.open = map[net.Conn]bool{}
	}
	c.open[conn] = true
	return &cuttable{Conn: conn, cut: c}, nil
}

// cuttable is a connection that reports its end to its listener.
type cuttable struct {
	net.Conn
	cut *cutting
}

func (c *cuttable) Close() error {
	c.cut.mu.Lock()
	defer c.cut.mu.Unlock()
	delete(c.cut.open, c.Conn)
	return c.Conn.Close()
}

func (c *cutting) sever() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for conn := range c.open {
		_ = conn.Close() // the server closes it as well, so an error means nothing
	}
}

func (c *cutting) unused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.open) == 0
}

// interrupted takes a checkpoint from a coordinator whose connections break after the first
// event. The next event belongs to the repeated request.
func interrupted(t *testing.T) (*remote.Conn, grpc.ServerStreamingClient[api.Event], *operatortest.Server, *cutting) {
	t.Helper()
	server := operatortest.New(t)
	server.Hold = true
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cut := &cutting{Listener: listener}
	server.Serve(t, cut)
	conn, err := remote.Dial(t.Context(), remote.Target{Addresses: []string{listener.Addr().String()}, Plaintext: true})
	if err != nil {
		t.Fatal(err)
	}
	stream, err := conn.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "demo"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	cut.sever()
	<-server.Cancelled() // from now on, the server answers at once
	return conn, stream, server, cut
}

// TestTakeCheckpoint_RepeatsWhenTheConnectionIsLost: the repeated request has the same ID.
func TestTakeCheckpoint_RepeatsWhenTheConnectionIsLost(t *testing.T) {
	conn, stream, server, _ := interrupted(t)
	defer conn.Close()
	var last *api.Event
	for {
		event, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		last = event
	}
	var names []string
	for _, r := range server.Requests() {
		if r, ok := r.(*api.CheckpointRequest); ok {
			names = append(names, r.GetRequestId())
		}
	}
	if last.GetCheckpoint() == nil || len(names) != 2 || names[0] == "" || names[0] != names[1] {
		t.Errorf("result %v after requests with the IDs %q, want the same ID twice", last, names)
	}
}

// TestTakeCheckpoint_CloseEndsTheRepetition: a caller that stops reading before the stream
// ends must not leave a connection to the second coordinator.
func TestTakeCheckpoint_CloseEndsTheRepetition(t *testing.T) {
	conn, stream, _, cut := interrupted(t)
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	waittest.Until(t, 20*time.Second, "every connection is closed", cut.unused)
}

// TestCancelCheckpoint_AsksTheNextLeader: the first leader dies during a checkpoint, and the
// operator cancels the repeated request.
func TestCancelCheckpoint_AsksTheNextLeader(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	first, served := grpc.NewServer(), make(chan error, 1)
	api.RegisterOperatorServer(first, deaf{})
	go func() { served <- first.Serve(listener) }()
	next := operatortest.New(t)
	next.Hold = true
	conn, err := remote.Dial(t.Context(), remote.Target{Addresses: []string{listener.Addr().String(), next.Address}, Plaintext: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := conn.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "demo"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	first.Stop()
	if err := <-served; err != nil {
		t.Error(err)
	}
	if _, err := stream.Recv(); err != nil { // the first event of the repeated request
		t.Fatal(err)
	}
	if _, err := conn.CancelCheckpoint(t.Context(), &api.CancelCheckpointRequest{Cluster: "demo"}); err != nil {
		t.Fatal(err)
	}
	<-next.Cancelled()
}
