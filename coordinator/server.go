package coordinator

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"fermata/coordinator/inventory"
	"fermata/coordinator/job"
	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/stats"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// Limits of requests, in addition to those of the cluster specification.
const (
	maxRestrictions = 1024 // guests placed, or nodes listed, by one request
)

// MaxLabelBytes is the maximum length of a checkpoint label.
const MaxLabelBytes = 256

// CheckLabel returns an error unless label is valid as the label of a checkpoint.
func CheckLabel(label string) error { return checkText("label", label) }

// checkText refuses free text of an operator that is too long, or cannot be shown.
func checkText(what, s string) error {
	if n := len(s); n > MaxLabelBytes {
		return fault.New(fault.Invalid, "%s: %d bytes, at most %d", what, n, MaxLabelBytes)
	}
	return fault.Wrap(fault.Invalid, text.Check(s), "%s", what)
}

// maxRequestID is the maximum length of a request ID, which becomes part of an operation
// ID.
const maxRequestID = 40

func checkRequestID(id string) error {
	switch {
	case id == "":
		return nil
	case len(id) > maxRequestID:
		return fault.New(fault.Invalid, "request_id: %d bytes, at most %d", len(id), maxRequestID)
	}
	return store.CheckName("request", id)
}

// operatorServer implements the gRPC service for operators. It only checks requests and
// passes them on. Interceptors check the caller's role and translate errors.
type operatorServer struct {
	api.UnimplementedOperatorServer
	c *Coordinator
}

// registryServer implements the gRPC service for agents.
type registryServer struct {
	api.UnimplementedRegistryServer
	c *Coordinator
}

// led runs a call that only the leader serves. The context of call also ends with the term.
func led[T any](ctx context.Context, c *Coordinator, call func(ctx context.Context, l *leadership) (T, error)) (T, error) {
	var none T
	l, err := c.leading(ctx)
	if err != nil {
		return none, err
	}
	leave, err := l.term.Enter()
	if err != nil {
		return none, err
	}
	defer leave()
	ctx, cancel := joined(ctx, l.term.Context())
	defer cancel()
	return call(ctx, l)
}

// ledEvents is led for an operation that reports progress.
func ledEvents[R any](stream grpc.ServerStreamingServer[api.Event], c *Coordinator, req R,
	run func(*operation.Runner, context.Context, R, operation.Progress) (*api.Event, error),
) error {
	return sendEvents(stream, func(ctx context.Context, p operation.Progress) (*api.Event, error) {
		return led(ctx, c, func(ctx context.Context, l *leadership) (*api.Event, error) { return run(l.operations, ctx, req, p) })
	})
}

func (s *operatorServer) CreateCluster(ctx context.Context, req *api.CreateClusterRequest) (*api.Cluster, error) {
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Cluster, error) {
		return l.operations.CreateCluster(ctx, req)
	})
}

func (s *operatorServer) ListClusters(ctx context.Context, _ *api.ListClustersRequest) (*api.ListClustersReply, error) {
	if job.Calls(ctx) {
		return s.listOwn(ctx)
	}
	clusters, err := s.c.status.Clusters(ctx)
	if err != nil {
		return nil, err
	}
	return &api.ListClustersReply{Clusters: clusters}, nil
}

func (s *operatorServer) GetCluster(ctx context.Context, req *api.GetClusterRequest) (*api.Cluster, error) {
	if err := store.CheckName("cluster", req.GetName()); err != nil {
		return nil, err
	}
	describe := s.c.status.Cluster
	if req.GetSkipNodes() {
		describe = s.c.status.Recorded
	}
	c, err := describe(ctx, req.GetName())
	if err == nil && len(c.GetGuests()) == 0 && job.Calls(ctx) { // an earlier version would take that for the end
		return nil, fault.New(fault.Unavailable, "%s", c.GetReason())
	}
	return c, err
}

func (s *operatorServer) StartCluster(req *api.StartClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetName()), checkRestriction(req.GetOn(), nil), checkRequestID(req.GetRequestId())); err != nil {
		return err
	}
	return ledEvents(stream, s.c, req, (*operation.Runner).Start)
}

func (s *operatorServer) StopCluster(req *api.StopClusterRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetName()), checkRequestID(req.GetRequestId())); err != nil {
		return err
	}
	return ledEvents(stream, s.c, req, (*operation.Runner).Stop)
}

func (s *operatorServer) DeleteCluster(ctx context.Context, req *api.DeleteClusterRequest) (*api.DeleteClusterReply, error) {
	if err := store.CheckName("cluster", req.GetName()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.DeleteClusterReply, error) {
		return l.operations.Delete(ctx, req)
	})
}

func (s *operatorServer) SetSchedule(ctx context.Context, req *api.SetScheduleRequest) (*api.Cluster, error) {
	schedule, err := spec.ScheduleOf(req.GetSchedule())
	if err := errors.Join(store.CheckName("cluster", req.GetCluster()), err); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Cluster, error) {
		if err := l.tiers.Limits.CheckSchedule(req.GetCluster(), schedule); err != nil {
			return nil, err
		}
		defer l.keeper.Look(req.GetCluster())
		return l.operations.SetSchedule(ctx, req.GetCluster(), schedule)
	})
}

func (s *operatorServer) SetRecovery(ctx context.Context, req *api.SetRecoveryRequest) (*api.Cluster, error) {
	policies, err := spec.RecoveryOf(req.GetPolicy())
	if err := errors.Join(store.CheckName("cluster", req.GetCluster()), err); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Cluster, error) {
		defer l.keeper.Look(req.GetCluster())
		return l.operations.SetRecovery(ctx, req.GetCluster(), policies)
	})
}

func checkCheckpoint(req *api.CheckpointRequest) error {
	if err := store.CheckName("cluster", req.GetCluster()); err != nil {
		return err
	}
	return errors.Join(CheckLabel(req.GetLabel()), checkRequestID(req.GetRequestId()))
}

func (s *operatorServer) TakeCheckpoint(req *api.CheckpointRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := checkCheckpoint(req); err != nil {
		return err
	}
	if job.Calls(stream.Context()) {
		return ledEvents(stream, s.c, req, checkpointOfJob)
	}
	return ledEvents(stream, s.c, req, (*operation.Runner).Checkpoint)
}

func (s *operatorServer) BeginCheckpoint(ctx context.Context, req *api.CheckpointRequest) (*api.Operation, error) {
	if err := checkCheckpoint(req); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Operation, error) {
		return l.operations.BeginCheckpoint(ctx, req)
	})
}

func (s *operatorServer) CancelCheckpoint(ctx context.Context, req *api.CancelCheckpointRequest) (*api.CancelCheckpointReply, error) {
	if err := store.CheckName("cluster", req.GetCluster()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(_ context.Context, l *leadership) (*api.CancelCheckpointReply, error) {
		return &api.CancelCheckpointReply{}, l.operations.CancelCheckpoint(req.GetCluster())
	})
}

func (s *operatorServer) ListCheckpoints(ctx context.Context, req *api.ListCheckpointsRequest) (*api.ListCheckpointsReply, error) {
	if name := req.GetCluster(); name != "" {
		if err := store.CheckName("cluster", name); err != nil {
			return nil, err
		}
	}
	transient := s.c.transient(ctx, req.GetCluster()) // first, so that a drain hides none
	reply, err := s.c.archive.List(ctx, req.GetCluster())
	if err == nil {
		reply.Checkpoints = withTransient(reply.Checkpoints, transient)
	}
	if err == nil && req.GetCluster() != "" && len(reply.GetCheckpoints()) == 0 {
		err = s.c.requireCluster(ctx, req.GetCluster())
	}
	return reply, err
}

func (s *operatorServer) GetCheckpoint(ctx context.Context, req *api.GetCheckpointRequest) (*api.Checkpoint, error) {
	cluster, epoch, err := record.ParseID(req.GetId())
	if err != nil {
		return nil, err
	}
	shown, err := s.c.archive.Show(ctx, cluster, epoch)
	if fault.ClassOf(err) == fault.NotFound {
		for _, transient := range s.c.transient(ctx, cluster) {
			if transient.GetEpoch() == epoch {
				return transient, nil
			}
		}
	}
	return shown, err
}

// GetImage implements api.OperatorServer.
func (s *operatorServer) GetImage(ctx context.Context, req *api.GetImageRequest) (*api.GetImageReply, error) {
	img, err := s.c.archive.Image(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	return &api.GetImageReply{Content: img.Ref.String()}, nil
}

func (s *operatorServer) VerifyCheckpoint(req *api.VerifyCheckpointRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	cluster, epoch, err := record.ParseID(req.GetId())
	if err != nil {
		return err
	}
	return ledEvents(stream, s.c, req, func(o *operation.Runner, ctx context.Context, _ *api.VerifyCheckpointRequest, p operation.Progress) (*api.Event, error) {
		return o.Verify(ctx, cluster, epoch, p)
	})
}

func (s *operatorServer) DeleteCheckpoint(ctx context.Context, req *api.DeleteCheckpointRequest) (*api.DeleteCheckpointReply, error) {
	cluster, epoch, err := record.ParseID(req.GetId())
	if err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.DeleteCheckpointReply, error) {
		return l.operations.DeleteCheckpoint(ctx, cluster, epoch)
	})
}

func (s *operatorServer) Restart(req *api.RestartRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetCluster()), checkRestriction(req.GetOn(), req.GetNodes()), checkRequestID(req.GetRequestId())); err != nil {
		return err
	}
	return ledEvents(stream, s.c, req, (*operation.Runner).Restart)
}

func (s *operatorServer) Branch(req *api.BranchRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetName()), checkRestriction(req.GetOn(), req.GetNodes()), checkRequestID(req.GetRequestId())); err != nil {
		return err
	}
	return ledEvents(stream, s.c, req, (*operation.Runner).Branch)
}

func (s *operatorServer) ListNodes(ctx context.Context, _ *api.ListNodesRequest) (*api.ListNodesReply, error) {
	// Only the leader knows when each node was last seen. Clients also use this call to find
	// the leader.
	return led(ctx, s.c, func(ctx context.Context, _ *leadership) (*api.ListNodesReply, error) {
		if job.Calls(ctx) {
			return &api.ListNodesReply{}, nil
		}
		return s.c.status.Nodes(ctx)
	})
}

func (s *operatorServer) GetNode(ctx context.Context, req *api.GetNodeRequest) (*api.NodeInfo, error) {
	if err := store.CheckName("node", req.GetName()); err != nil {
		return nil, err
	}
	return s.c.status.Node(ctx, req.GetName())
}

func (s *operatorServer) CordonNode(ctx context.Context, req *api.CordonNodeRequest) (*api.NodeInfo, error) {
	name := req.GetName()
	if err := errors.Join(store.CheckName("node", name), checkText("reason", req.GetReason())); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (_ *api.NodeInfo, err error) {
		if req.GetCordoned() {
			err = l.admin.Cordon(ctx, name, req.GetReason())
		} else {
			err = l.admin.Uncordon(ctx, name)
		}
		if err != nil {
			return nil, err
		}
		return inventory.Lookup(ctx, s.c.store, name)
	})
}

func (s *operatorServer) DrainNode(req *api.DrainNodeRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := errors.Join(store.CheckName("node", req.GetName()), checkText("reason", req.GetReason())); err != nil {
		return err
	}
	return sendEvents(stream, func(ctx context.Context, p operation.Progress) (*api.Event, error) {
		return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Event, error) { return l.admin.Drain(ctx, req, p) })
	})
}

func (s *operatorServer) ForgetNode(ctx context.Context, req *api.ForgetNodeRequest) (*api.ForgetNodeReply, error) {
	if err := store.CheckName("node", req.GetName()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.ForgetNodeReply, error) {
		return &api.ForgetNodeReply{}, l.admin.Forget(ctx, req.GetName())
	})
}

func (s *operatorServer) ReadHistory(req *api.ReadHistoryRequest, stream grpc.ServerStreamingServer[api.ReadHistoryReply]) error {
	if err := s.checkInHistory(stream.Context(), req.GetCluster()); err != nil {
		return err
	}
	// This is no work of the term: a caller that does not read must not keep the term from ending.
	l, err := s.c.leading(stream.Context())
	if err != nil {
		return err
	}
	return l.history.Read(stream.Context(), req, stream.Send)
}

// checkInHistory refuses the name of a cluster that neither exists nor appears in the history, because it is
// probably misspelled. An empty name stands for all clusters.
func (s *operatorServer) checkInHistory(ctx context.Context, cluster string) error {
	if cluster == "" {
		return nil
	}
	if err := store.CheckName("cluster", cluster); err != nil {
		return err
	}
	_, missing := s.c.store.Outline(ctx, cluster)
	if !errors.Is(missing, store.ErrNotFound) {
		return nil
	}
	found, err := led(ctx, s.c, func(ctx context.Context, l *leadership) ([]*api.HistoryEntry, error) {
		return l.history.Entries(ctx, func(e *api.HistoryEntry) bool { return e.GetCluster() == cluster })
	})
	if err == nil && len(found) == 0 {
		return missing
	}
	return err
}

func (s *operatorServer) ListOperations(ctx context.Context, req *api.ListOperationsRequest) (*api.ListOperationsReply, error) {
	if err := s.checkInHistory(ctx, req.GetCluster()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.ListOperationsReply, error) {
		all, err := l.history.Operations(ctx, req.GetCluster(), int(req.GetLast()))
		return &api.ListOperationsReply{Operations: all}, err
	})
}

func (s *operatorServer) GetOperation(ctx context.Context, req *api.GetOperationRequest) (*api.Operation, error) {
	if err := store.CheckName("operation", req.GetId()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Operation, error) {
		return l.history.Operation(ctx, req.GetId(), req.GetWait())
	})
}

func (s *operatorServer) CancelOperation(ctx context.Context, req *api.CancelOperationRequest) (*api.Operation, error) {
	if err := store.CheckName("operation", req.GetId()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Operation, error) {
		l.history.Cancel(func(op *api.Operation) bool { return op.GetId() == req.GetId() })
		return l.history.Operation(ctx, req.GetId(), true)
	})
}

func (s *operatorServer) Console(req *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetCluster()), store.CheckName("guest", req.GetGuest())); err != nil {
		return err
	}
	return s.c.status.Console(stream.Context(), req, stream.Send)
}

func (s *operatorServer) Trace(req *api.TraceRequest, stream grpc.ServerStreamingServer[api.TraceChunk]) error {
	if err := errors.Join(store.CheckName("cluster", req.GetCluster()), store.CheckName("network", req.GetNetwork())); err != nil {
		return err
	}
	return s.c.status.Trace(stream.Context(), req, stream.Send)
}

func (s *operatorServer) Attach(stream grpc.BidiStreamingServer[api.AttachRequest, api.AttachReply]) error {
	return s.c.relay.Attach(stream)
}

func (s *registryServer) Register(ctx context.Context, req *api.RegisterRequest) (*api.RegisterReply, error) {
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.RegisterReply, error) {
		reply, err := l.nodes.Register(ctx, req)
		if err == nil {
			reply.Revocations = s.c.revocations().Exchange(req.GetNode().GetName(), req.GetRevocations())
			reply.MaxPackAgeMs = uint64(stats.PurgeAge(s.c.cfg.PurgeAge).Reuse().Milliseconds())
		}
		return reply, err
	})
}

// checkOwnNode refuses a node's request about another node.
func checkOwnNode(ctx context.Context, node string) error {
	if err := store.CheckName("node", node); err != nil {
		return err
	}
	return identity.RequireName(ctx, node)
}

func (s *registryServer) Leave(req *api.LeaveRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	if err := checkOwnNode(stream.Context(), req.GetNode()); err != nil {
		return err
	}
	return sendEvents(stream, func(ctx context.Context, p operation.Progress) (*api.Event, error) {
		return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Event, error) {
			return l.admin.Leave(ctx, req, p)
		})
	})
}

func (s *registryServer) Return(ctx context.Context, req *api.ReturnRequest) (*api.ReturnReply, error) {
	if err := checkOwnNode(ctx, req.GetNode()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.ReturnReply, error) {
		cordon, err := l.admin.Return(ctx, req.GetNode())
		return &api.ReturnReply{Cordon: cordon}, err
	})
}

// checkRestriction refuses placement requests that are too large or contain invalid names.
func checkRestriction(on map[string]string, nodes []string) error {
	if len(on) > maxRestrictions || len(nodes) > maxRestrictions {
		return fault.New(fault.Invalid, "placement: more than %d entries", maxRestrictions)
	}
	var errs []error
	for guest, node := range on {
		errs = append(errs, store.CheckName("guest", guest), store.CheckName("node", node))
	}
	for _, node := range nodes {
		errs = append(errs, store.CheckName("node", node))
	}
	return errors.Join(errs...)
}
