// Package operatortest is a fake coordinator for tests of operator commands. It answers
// every request from a fixed state. It listens on a real socket, so that tests cover the
// connection as well.
package operatortest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
)

// Server answers requests from the state in state.go. Requests for unknown objects get
// errors of class not-found.
type Server struct {
	api.UnimplementedOperatorServer

	// Address is the value for --coordinator.
	Address string

	// Fail is the error that every call returns. Set it before the first call.
	Fail error
	// Hold makes TakeCheckpoint wait after its first event until the call is cancelled
	// or CancelCheckpoint is called. In the second case, it then returns Verdict or, if
	// that is nil, a checkpoint. Set both before the first call.
	Hold    bool
	Verdict error
	// Old makes the server refuse CancelCheckpoint, as earlier versions do.
	Old bool
	// Silent makes TakeCheckpoint end without a result. Set it before the first call.
	Silent bool
	// Edit changes a cluster before a call uses it, and Prints returns further output of all consoles. Both are optional,
	// and may be called by several goroutines. Set them before the first call.
	Edit   func(*api.Cluster)
	Prints func() string

	guests atomic.Pointer[Guests] // see WithGuests

	mu        sync.Mutex
	requests  []proto.Message // guarded by mu
	cancelled chan struct{}   // closed when a call that Hold delayed was cancelled
}

// New starts a server on a unix socket. It stops when the test ends.
func New(t testing.TB, opts ...grpc.ServerOption) *Server {
	t.Helper()
	// Do not use t.TempDir(), which contains the name of the test: the path of a socket
	// has at most 107 bytes.
	dir, err := os.MkdirTemp("", "operator")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	path := filepath.Join(dir, "s")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{Address: "unix:" + path, cancelled: make(chan struct{})}
	s.Serve(t, listener, opts...)
	return s
}

// Serve accepts connections on an additional listener until the test ends.
func (s *Server) Serve(t testing.TB, listener net.Listener, opts ...grpc.ServerOption) {
	t.Helper()
	server := grpc.NewServer(append(faultgrpc.ServerOptions(), opts...)...)
	api.RegisterOperatorServer(server, s)
	done := make(chan struct{})
	go func() {
		defer close(done)
		// If the test ends very early, Serve returns ErrServerStopped.
		if err := server.Serve(listener); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			t.Errorf("serve: %v", err)
		}
	}()
	t.Cleanup(func() {
		server.Stop()
		<-done
	})
}

// Flags returns the flags with which a command reaches the server. The server sees all fields that were set before: the
// race detector knows of no order between the two ends of a socket.
func (s *Server) Flags() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return []string{"--coordinator", s.Address, "--plaintext"}
}

// Requests returns all requests in the order of their arrival.
func (s *Server) Requests() []proto.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]proto.Message(nil), s.requests...)
}

// Cancelled returns a channel that is closed when a call that Hold delayed was cancelled.
func (s *Server) Cancelled() <-chan struct{} { return s.cancelled }

func (s *Server) note(m proto.Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests = append(s.requests, proto.Clone(m))
	return s.Fail
}

func (s *Server) cluster(name string) (*api.Cluster, error) {
	for _, c := range Clusters() {
		if c.GetName() == name {
			if guests := s.guests.Load(); guests != nil {
				guests.revive(c)
			}
			if s.Edit != nil {
				s.Edit(c)
			}
			return c, nil
		}
	}
	return nil, fault.New(fault.NotFound, "no cluster %s", name)
}

func (s *Server) checkpoint(id string) (*api.Checkpoint, error) {
	for _, c := range Checkpoints() {
		if c.GetId() == id {
			return c, nil
		}
	}
	return nil, fault.New(fault.NotFound, "no checkpoint %s", id)
}

// CreateCluster returns a cluster with the specification but without guests.
func (s *Server) CreateCluster(_ context.Context, r *api.CreateClusterRequest) (*api.Cluster, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	return &api.Cluster{Name: "created", State: api.ClusterState_CLUSTER_STATE_STOPPED, SpecYaml: r.GetSpecYaml()}, nil
}

// ListClusters returns all clusters.
func (s *Server) ListClusters(_ context.Context, r *api.ListClustersRequest) (*api.ListClustersReply, error) {
	return &api.ListClustersReply{Clusters: Clusters()}, s.note(r)
}

// GetCluster returns one cluster.
func (s *Server) GetCluster(_ context.Context, r *api.GetClusterRequest) (*api.Cluster, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	return s.cluster(r.GetName())
}

// StartCluster sends one step, and the cluster as the result.
func (s *Server) StartCluster(r *api.StartClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	return s.sendCluster(r.GetName(), "release", stream)
}

// StopCluster sends one step, and the cluster as the result.
func (s *Server) StopCluster(r *api.StopClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	return s.sendCluster(r.GetName(), "destroy", stream)
}

func (s *Server) sendCluster(name, step string, stream grpc.ServerStreamingServer[api.Event]) error {
	c, err := s.cluster(name)
	if err != nil {
		return err
	}
	return send(stream, &api.Event{Step: step, Node: "node1"}, &api.Event{Result: &api.Event_Cluster{Cluster: c}})
}

// DeleteCluster succeeds if the cluster exists. It does not change the state.
func (s *Server) DeleteCluster(_ context.Context, r *api.DeleteClusterRequest) (*api.DeleteClusterReply, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	_, err := s.cluster(r.GetName())
	return &api.DeleteClusterReply{}, err
}

// SetSchedule returns the cluster with the new schedule. It does not change the state.
func (s *Server) SetSchedule(_ context.Context, r *api.SetScheduleRequest) (*api.Cluster, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	c, err := s.cluster(r.GetCluster())
	if err == nil {
		c.Schedule = &api.ScheduleStatus{Schedule: r.GetSchedule()}
	}
	return c, err
}

// TakeCheckpoint sends the steps of a round, and the first checkpoint as the result.
func (s *Server) TakeCheckpoint(r *api.CheckpointRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	if _, err := s.cluster(r.GetCluster()); err != nil {
		return err
	}
	if err := send(stream, &api.Event{Step: "prepare"}); err != nil {
		return err
	}
	if s.Hold {
		select {
		case <-stream.Context().Done():
			close(s.cancelled)
			return stream.Context().Err()
		case <-s.cancelled:
			if s.Verdict != nil {
				return s.Verdict
			}
		}
	}
	err := send(stream,
		&api.Event{Step: "persist", Node: "node1", DoneBytes: 1 << 20, TotalBytes: 2 << 20},
		&api.Event{Step: "persist", Node: "node1", DoneBytes: 2 << 20, TotalBytes: 2 << 20})
	if err != nil || s.Silent {
		return err
	}
	taken := Checkpoints()[0]
	taken.CommitUs = 60_000
	taken.DurableUs += taken.CommitUs
	return send(stream, &api.Event{Result: &api.Event_Checkpoint{Checkpoint: taken}})
}

// CancelCheckpoint ends a call that Hold delays.
func (s *Server) CancelCheckpoint(_ context.Context, r *api.CancelCheckpointRequest) (*api.CancelCheckpointReply, error) {
	if s.Old {
		return nil, fault.New(fault.Internal, "unknown method CancelCheckpoint")
	}
	if err := s.note(r); err != nil {
		return nil, err
	}
	close(s.cancelled)
	return &api.CancelCheckpointReply{}, nil
}

// ListCheckpoints returns the checkpoints of one cluster or of all.
func (s *Server) ListCheckpoints(_ context.Context, r *api.ListCheckpointsRequest) (*api.ListCheckpointsReply, error) {
	reply := &api.ListCheckpointsReply{}
	for _, c := range Checkpoints() {
		if r.GetCluster() == "" || r.GetCluster() == c.GetCluster() {
			reply.Checkpoints = append(reply.Checkpoints, c)
		}
	}
	return reply, s.note(r)
}

// GetCheckpoint returns one checkpoint.
func (s *Server) GetCheckpoint(_ context.Context, r *api.GetCheckpointRequest) (*api.Checkpoint, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	return s.checkpoint(r.GetId())
}

// VerifyCheckpoint reports damage in demo@2, and no damage in other checkpoints.
func (s *Server) VerifyCheckpoint(r *api.VerifyCheckpointRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	c, err := s.checkpoint(r.GetId())
	if err != nil {
		return err
	}
	report := &api.VerifyReport{CheckpointId: c.GetId(), Bytes: c.GetRawBytes()}
	if c.GetEpoch() == 2 {
		report.Damage = []*api.Damage{
			{Object: "pack 9f", Reason: "digest of frame 3 differs", Guests: []string{"b", "a"}},
			{Object: "pack 1c", Reason: "missing", Guests: []string{"a"}},
		}
	}
	return send(stream, &api.Event{Step: "verify", DoneBytes: 1, TotalBytes: 2}, &api.Event{Result: &api.Event_Verify{Verify: report}})
}

// DeleteCheckpoint succeeds if the checkpoint exists. It does not change the state.
func (s *Server) DeleteCheckpoint(_ context.Context, r *api.DeleteCheckpointRequest) (*api.DeleteCheckpointReply, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	_, err := s.checkpoint(r.GetId())
	return &api.DeleteCheckpointReply{FreedBytes: 3 << 20}, err
}

// Restart returns a plan for the cluster's guests. For a rollback, the report also says that
// the checkpoint, from an earlier version, lacks some memory.
func (s *Server) Restart(r *api.RestartRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	c, err := s.cluster(r.GetCluster())
	if err != nil {
		return err
	}
	report := &api.RestartReport{
		CheckpointId: fmt.Sprintf("%s@1", c.GetName()), DryRun: r.GetDryRun(),
		Skipped: []string{fmt.Sprintf("%s@2: pack 1c: missing", c.GetName())},
	}
	for _, g := range c.GetGuests() {
		report.Plan = append(report.Plan, &api.Assignment{Guest: g.GetName(), Node: g.GetNode(), MemoryBytes: g.GetMemoryBytes(), Vcpus: g.GetVcpus(), Disks: disksOf(g.GetName())})
	}
	if !r.GetDryRun() {
		report.RestartUs, report.FramesInjected = 1_234_500, 3
	}
	if r.GetRollback() && !r.GetDryRun() {
		report.FirmwareReplaced = []string{"guest a: pc.bios by /usr/share/seabios/bios-256k.bin", "guest b: pc.bios by /usr/share/seabios/bios-256k.bin"}
		report.MemoryMissing = []string{"guest b: vga.rom; it may not survive a reboot: restart from an existing later checkpoint, or take a new one after a clean `fermata cluster start demo`"}
		report.Warnings = []string{"the restart has no hold on its checkpoint; do not prune the repository while it runs (read-only file system)"}
	}
	return send(stream, &api.Event{Step: "create", Node: "node1", Guest: "a", DoneBytes: 1, TotalBytes: 2},
		&api.Event{Result: &api.Event_Restart{Restart: report}})
}

// Branch places the guests of the checkpoint's cluster where they are. It refuses a name that ends in -3.
func (s *Server) Branch(r *api.BranchRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	of, _, _ := strings.Cut(r.GetCheckpointId(), "@")
	c, err := s.cluster(of)
	if err != nil {
		return err
	}
	if strings.HasSuffix(r.GetName(), "-3") {
		return fault.New(fault.NoSpace, "no node has room for guest a")
	}
	report := &api.RestartReport{CheckpointId: r.GetCheckpointId(), RestartUs: 412_000}
	for _, g := range c.GetGuests() {
		report.Plan = append(report.Plan, &api.Assignment{Guest: g.GetName(), Node: g.GetNode(), MemoryBytes: g.GetMemoryBytes(), Vcpus: g.GetVcpus()})
	}
	return send(stream, &api.Event{Result: &api.Event_Restart{Restart: report}})
}

// ListNodes returns all nodes.
func (s *Server) ListNodes(_ context.Context, r *api.ListNodesRequest) (*api.ListNodesReply, error) {
	return &api.ListNodesReply{Nodes: Nodes()}, s.note(r)
}

// GetNode returns one node.
func (s *Server) GetNode(_ context.Context, r *api.GetNodeRequest) (*api.NodeInfo, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	for _, n := range Nodes() {
		if n.GetName() == r.GetName() {
			return n, nil
		}
	}
	return nil, fault.New(fault.NotFound, "no node %s", r.GetName())
}

// Console sends two lines, whatever the offset.
func (s *Server) Console(r *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	if err := s.note(r); err != nil {
		return err
	}
	if _, err := s.cluster(r.GetCluster()); err != nil {
		return err
	}
	chunks := []string{"\x1b]0;title\abooting\r\n", "ready\r\n"}
	if s.Prints != nil {
		chunks = append(chunks, s.Prints())
	}
	for _, chunk := range chunks {
		if err := stream.Send(&api.ConsoleChunk{Data: []byte(chunk)}); err != nil {
			return err
		}
	}
	return nil
}

// Trace sends a frame, the cut of its sender, and a frame after the cut. If the caller has set
// a deadline, Trace fails as if it had passed.
func (s *Server) Trace(r *api.TraceRequest, stream grpc.ServerStreamingServer[api.TraceChunk]) error {
	if err := s.note(r); err != nil {
		return err
	}
	if _, err := s.cluster(r.GetCluster()); err != nil {
		return err
	}
	mac := []byte{0x52, 0x54, 0, 0, 0, 1}
	frame := append(append([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, mac...), 0x08, 0x06, 1, 2, 3)
	if err := stream.Send(&api.TraceChunk{Node: "node1", Lost: 2, Frames: []*api.TracedFrame{
		{UnixNs: begun, Guest: "a", Nic: "net0", Mac: mac, Epoch: 6, Data: frame},
		{UnixNs: begun + 1, Guest: "a", Nic: "net0", Mac: mac, Epoch: 7, Point: true},
		{UnixNs: begun + 2, Guest: "a", Nic: "net0", Mac: mac, Epoch: 7, Data: frame},
	}}); err != nil {
		return err
	}
	if _, deadline := stream.Context().Deadline(); deadline {
		return context.DeadlineExceeded
	}
	return nil
}

func send(stream grpc.ServerStreamingServer[api.Event], events ...*api.Event) error {
	for _, e := range events {
		if err := stream.Send(e); err != nil {
			return err
		}
	}
	return nil
}
