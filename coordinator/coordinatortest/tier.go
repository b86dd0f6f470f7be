package coordinatortest

import (
	"context"
	"slices"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The calls of the Tier service that can fail on request.
const (
	Stage Call = "StageParts"
	Drain Call = "DrainPart"
)

// UseTier makes the node report a tier, in a failure group of its own. The packs of its transient checkpoints are in
// the repository all the same, and its partner gets no copy of a part.
func (a *Agent) UseTier() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tier = &api.NodeTier{SizeBytes: 1 << 30, FailureGroup: a.cfg.Name}
}

// keepPart keeps what the node has stored in a round, if it has a tier.
func (a *Agent) keepPart(id *api.Round, image *api.NodeImage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.tier != nil {
		part := &api.TierPart{Id: &api.TransientID{Cluster: id.GetCluster(), Epoch: id.GetEpoch()}, Node: a.cfg.Name}
		a.parts = append(a.parts, &api.ListedPart{Part: part, Image: image})
	}
}

// tierServer is the Tier service of an Agent.
type tierServer struct {
	api.UnimplementedTierServer
	agent *Agent
}

type partUpdates = grpc.ServerStreamingServer[api.PersistRoundUpdate]

func (s tierServer) partsOf(id *api.TransientID) []*api.ListedPart {
	s.agent.mu.Lock()
	defer s.agent.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.agent.parts), func(p *api.ListedPart) bool {
		return p.Part.Id.GetCluster() != id.GetCluster() || p.Part.Id.GetEpoch() != id.GetEpoch()
	})
}

func (s tierServer) ListParts(_ context.Context, id *api.TransientID) (*api.ListPartsReply, error) {
	return &api.ListPartsReply{Parts: s.partsOf(id)}, nil
}

func (s tierServer) StageParts(_ *api.StagePartsRequest, stream partUpdates) error {
	return s.agent.meet(stream.Context(), Stage, func() error { return nil })
}

func (s tierServer) DrainPart(req *api.DrainPartRequest, stream partUpdates) error {
	return s.agent.meet(stream.Context(), Drain, func() error {
		own := s.partsOf(req.GetPart().GetPart().GetId())
		if len(own) == 0 {
			return fault.New(fault.NotFound, "the node has no such part")
		}
		return stream.Send(&api.PersistRoundUpdate{Image: own[0].GetImage()})
	})
}
