package coordinator

import (
	"context"

	"google.golang.org/grpc"

	"fermata/coordinator/operation"
	"fermata/protocol/api"
)

func (s *operatorServer) BeginAttempt(req *api.BeginAttemptRequest, stream grpc.ServerStreamingServer[api.Event]) error {
	return sendEvents(stream, func(ctx context.Context, p operation.Progress) (*api.Event, error) {
		return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Event, error) { return l.jobs.BeginAttempt(ctx, req, p) })
	})
}

func (s *operatorServer) EndAttempt(ctx context.Context, req *api.EndAttemptRequest) (*api.EndAttemptReply, error) {
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.EndAttemptReply, error) {
		warning, err := l.jobs.Leave(ctx, req.GetFinished())
		return &api.EndAttemptReply{Warning: warning}, err
	})
}

func (s *operatorServer) EndJob(ctx context.Context, req *api.EndJobRequest) (*api.EndJobReply, error) {
	if err := api.CheckJobWord("job", req.GetJob().GetId()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.EndJobReply, error) {
		cluster, err := l.jobs.EndJob(ctx, req)
		return &api.EndJobReply{Cluster: cluster}, err
	})
}

// checkpointOfJob takes a checkpoint that a job has asked for.
func checkpointOfJob(
	r *operation.Runner, ctx context.Context, req *api.CheckpointRequest, p operation.Progress,
) (*api.Event, error) {
	if req.GetFinishByUnixNs() == 0 {
		r.AwaitAutomatic(ctx, req.GetCluster())
	}
	return r.Checkpoint(ctx, req, p)
}

// listOwn is ListClusters for a job.
func (s *operatorServer) listOwn(ctx context.Context) (*api.ListClustersReply, error) {
	name, err := s.c.guard().Own(ctx)
	if err != nil || name == "" {
		return &api.ListClustersReply{}, err
	}
	c, err := s.c.status.Cluster(ctx, name)
	return &api.ListClustersReply{Clusters: []*api.Cluster{c}}, err
}
