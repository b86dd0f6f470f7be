package operatortest

import (
	"context"
	"slices"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Operations returns a recovery that is done, a checkpoint that has failed, and one that runs.
func Operations() []*api.Operation {
	return []*api.Operation{{
		Id: "recovery-a", Kind: "recovery", Cluster: "demo", By: "automatic", BegunUnixNs: begun, DurationUs: 1_234_567,
		State: api.OperationState_OPERATION_STATE_DONE, Text: "restarted from demo@1; up to 42s of work are lost", CheckpointId: "demo@1",
	}, {
		Id: "checkpoint-b", Kind: "checkpoint", Cluster: "demo", By: "operator ada", BegunUnixNs: begun + 2e9, DurationUs: 80_000,
		State: api.OperationState_OPERATION_STATE_FAILED, Text: "the repository is full", ErrorClass: "no-space",
	}, {
		Id: "checkpoint-c", Kind: "checkpoint", Cluster: "demo", By: "operator ada", BegunUnixNs: begun + 3e9, DurationUs: 500,
		State: api.OperationState_OPERATION_STATE_RUNNING,
	}}
}

// ReadHistory sends three entries. If it follows the history, it sends only the next one, and then fails like
// a leader that was deposed. After the last one, it fails for good.
func (s *Server) ReadHistory(r *api.ReadHistoryRequest, stream grpc.ServerStreamingServer[api.ReadHistoryReply]) error {
	if err := s.note(r); err != nil {
		return err
	}
	recovery := Operations()[0]
	all := []*api.HistoryEntry{
		{Number: 1, UnixNs: begun, Kind: "node-lost", Node: "node2", Text: "not heard from"},
		{Number: 2, UnixNs: begun, Kind: "guest-panicked", Cluster: "demo", Guest: "a", Node: "node1", Text: "its kernel panicked"},
		{Number: 3, UnixNs: begun + 1e9, Kind: "recovery-done", Cluster: "demo", Text: recovery.GetText(), Operation: recovery},
	}
	if !r.GetFollow() {
		return stream.Send(&api.ReadHistoryReply{Entries: all})
	}
	if r.GetAfter() >= uint64(len(all)) {
		return fault.New(fault.Denied, "the certificate has expired")
	}
	if err := stream.Send(&api.ReadHistoryReply{Entries: all[r.GetAfter():][:1]}); err != nil {
		return err
	}
	return fault.New(fault.Unavailable, "this coordinator no longer leads")
}

// ListOperations returns all operations.
func (s *Server) ListOperations(_ context.Context, r *api.ListOperationsRequest) (*api.ListOperationsReply, error) {
	return &api.ListOperationsReply{Operations: Operations()}, s.note(r)
}

// GetOperation returns one operation at once.
func (s *Server) GetOperation(_ context.Context, r *api.GetOperationRequest) (*api.Operation, error) {
	i := slices.IndexFunc(Operations(), func(op *api.Operation) bool { return op.GetId() == r.GetId() })
	if i < 0 {
		return nil, fault.New(fault.NotFound, "no operation %s", r.GetId())
	}
	return Operations()[i], s.note(r)
}

// BeginCheckpoint returns the operation that runs.
func (s *Server) BeginCheckpoint(_ context.Context, r *api.CheckpointRequest) (*api.Operation, error) {
	return Operations()[2], s.note(r)
}

// SetRecovery returns the cluster with the new policy and a crash loop. It does not change the state.
func (s *Server) SetRecovery(_ context.Context, r *api.SetRecoveryRequest) (*api.Cluster, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	c, err := s.cluster(r.GetCluster())
	if err == nil {
		c.Recovery = &api.RecoveryStatus{Policy: r.GetPolicy(), Phase: "abandoned", Attempts: 5, Failure: "node node2 is lost", Reason: "crash loop"}
	}
	return c, err
}

// CordonNode returns the node with the cordon. It does not change the state.
func (s *Server) CordonNode(ctx context.Context, r *api.CordonNodeRequest) (*api.NodeInfo, error) {
	if err := s.note(r); err != nil {
		return nil, err
	}
	n, err := s.GetNode(ctx, &api.GetNodeRequest{Name: r.GetName()})
	if err == nil && r.GetCordoned() {
		n.Cordon = r.GetReason()
	}
	return n, err
}

// DrainNode moves the cluster demo, but not the other one.
func (s *Server) DrainNode(r *api.DrainNodeRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := s.note(r); err != nil {
		return err
	}
	return send(stream, &api.Event{Result: &api.Event_Drain{Drain: &api.DrainReport{Node: r.GetName(), Clusters: []*api.DrainedCluster{
		{Name: "demo", CheckpointId: "demo@11"}, {Name: "other", Problem: "it is broken"},
	}}}})
}
