package nodeagent

import (
	"context"

	"google.golang.org/grpc"

	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/protocol/timeline"
)

// nodeServer adapts an agent to gRPC. It only passes calls on to the agent or to the component that
// does the work. Interceptors translate errors and check the caller's role.
type nodeServer struct {
	api.UnimplementedNodeServer
	agent  *Agent
	prober storage.Prober
}

func serverOptions(id *identity.Identity) []grpc.ServerOption {
	opts := faultgrpc.ServerOptions()
	if id != nil {
		opts = append(opts, id.ServerOptions(identity.ServiceRules())...)
	}
	return opts
}

func (s *nodeServer) Describe(ctx context.Context, req *api.DescribeRequest) (*api.NodeInfo, error) {
	info, err := s.agent.Status(ctx)
	if err == nil && req.GetRoundOf() != "" {
		info.NewestRound, err = s.agent.newestRound(req.GetRoundOf())
	}
	return info, err
}

func (s *nodeServer) CheckGuests(req *api.CheckGuestsRequest, stream grpc.ServerStreamingServer[api.CheckGuestsUpdate]) error {
	if err := s.agent.checkStateDir(); err != nil {
		return err
	}
	return s.agent.keeper.Check(stream.Context(), req, stream.Send)
}

func (s *nodeServer) CreateGuests(req *api.CreateGuestsRequest, stream grpc.ServerStreamingServer[api.CreateGuestsUpdate]) error {
	if err := s.agent.checkStateDir(); err != nil {
		return err
	}
	return s.agent.keeper.Create(stream.Context(), req, s.agent.observer.Creating(timeline.Serving(stream.Context()), stream.Send))
}

func (s *nodeServer) StepClocks(ctx context.Context, req *api.StepClocksRequest) (*api.StepClocksReply, error) {
	return s.agent.keeper.StepClocks(ctx, req)
}

func (s *nodeServer) ReleaseGuests(ctx context.Context, req *api.ReleaseGuestsRequest) (*api.ReleaseGuestsReply, error) {
	if err := s.agent.keeper.Release(ctx, req); err != nil {
		return nil, err
	}
	return &api.ReleaseGuestsReply{}, nil
}

func (s *nodeServer) DestroyGuests(ctx context.Context, req *api.DestroyGuestsRequest) (*api.DestroyGuestsReply, error) {
	return &api.DestroyGuestsReply{}, s.agent.keeper.Destroy(ctx, req)
}

func (s *nodeServer) ReadConsole(req *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	return s.agent.ReadConsole(stream.Context(), req, stream.Send)
}

func (s *nodeServer) TraceFrames(req *api.TraceRequest, stream grpc.ServerStreamingServer[api.TraceChunk]) error {
	return s.agent.TraceFrames(stream.Context(), req, stream.Send)
}

func (s *nodeServer) BeginFault(ctx context.Context, req *api.BeginFaultRequest) (*api.FaultState, error) {
	return s.agent.faults.Begin(ctx, req)
}

func (s *nodeServer) ReadFaults(ctx context.Context, req *api.ReadFaultsRequest) (*api.ReadFaultsReply, error) {
	return s.agent.faults.Read(ctx, req)
}

func (s *nodeServer) PrepareRound(ctx context.Context, req *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	return s.agent.PrepareRound(ctx, req)
}

func (s *nodeServer) CutRound(ctx context.Context, req *api.CutRoundRequest) (*api.CutRoundReply, error) {
	return s.agent.CutRound(ctx, req)
}

func (s *nodeServer) PersistRound(req *api.PersistRoundRequest, stream grpc.ServerStreamingServer[api.PersistRoundUpdate]) error {
	return s.agent.PersistRound(stream.Context(), req, stream.Send)
}

func (s *nodeServer) StayRound(ctx context.Context, req *api.StayRoundRequest) (*api.StayRoundReply, error) {
	return s.agent.StayRound(ctx, req)
}

func (s *nodeServer) FinishRound(ctx context.Context, req *api.FinishRoundRequest) (*api.FinishRoundReply, error) {
	return &api.FinishRoundReply{}, s.agent.FinishRound(ctx, req)
}
