package nodeagent

import (
	"context"
	"math"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// trickleServer serves coordinators.
type trickleServer struct {
	api.UnimplementedTrickleServer
	agent *Agent
}

// LookAhead implements api.TrickleServer.
func (s trickleServer) LookAhead(ctx context.Context, req *api.LookAheadRequest) (*api.Backlog, error) {
	return s.serve(req.GetCluster(), func(c *guest.Cluster) (int64, error) {
		return s.agent.rounds.LookAhead(ctx, c, req.GetLooksLeft())
	})
}

// StoreAhead implements api.TrickleServer.
func (s trickleServer) StoreAhead(ctx context.Context, req *api.StoreAheadRequest) (*api.Backlog, error) {
	if req.GetEpoch() == 0 {
		return nil, fault.New(fault.Invalid, "epoch missing")
	}
	return s.serve(req.GetCluster(), func(c *guest.Cluster) (int64, error) {
		return s.agent.rounds.StoreAhead(ctx, c, req.GetEpoch(), int64(min(req.GetMaxBytes(), math.MaxInt64)))
	})
}

func (s trickleServer) serve(cluster string, work func(*guest.Cluster) (int64, error)) (*api.Backlog, error) {
	c := s.agent.host.Cluster(cluster)
	if c == nil {
		return nil, fault.New(fault.NotFound, "cluster %s has no guests on node %s", cluster, s.agent.cfg.Name)
	}
	backlog, err := work(c)
	return &api.Backlog{Bytes: uint64(backlog)}, err
}
