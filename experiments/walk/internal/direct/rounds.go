package direct

import (
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// round returns the nth round since the guest was created.
func (s *session) round(n uint64) *api.Round {
	return &api.Round{Fence: s.fence, Cluster: s.Cluster, Epoch: since + n}
}

func (s *session) prepare(r *api.Round, others ...string) error {
	return errorOf(s.agent.PrepareRound(s.ctx, &api.PrepareRoundRequest{
		Round: r, Nodes: append(others, s.Node.Name), PauseBudgetMs: 1000, Cut: api.Cut_CUT_BARRIER,
		Mode: api.CaptureMode_CAPTURE_MODE_LIVE,
	}))
}

func (s *session) cut(r *api.Round) error {
	return errorOf(s.agent.CutRound(s.ctx, &api.CutRoundRequest{Round: r}))
}

func (s *session) finish(r *api.Round, committed bool) error {
	return errorOf(s.agent.FinishRound(s.ctx, &api.FinishRoundRequest{Round: r, Committed: committed}))
}

// disorderRounds begins rounds that cannot succeed. The guest must run after each, even before it is aborted.
func (s *session) disorderRounds() {
	s.want("prepare without the peer", s.prepare(s.round(2)), fault.Invalid, fault.Internal)
	s.want("abort", s.finish(s.round(2), false), fault.None)
	s.want("prepare with a stranger", s.prepare(s.round(3), s.Peer.Name, "nobody"), fault.Invalid, fault.Internal)
	s.want("abort", s.finish(s.round(3), false), fault.None)
	r := s.round(4)
	for range 2 {
		s.want("prepare", s.prepare(r, s.Peer.Name), fault.None)
	}
	s.want("cut an earlier round", s.cut(s.round(2)), fault.Stale)
	s.want("persist before the cut", endOf(s.agent.PersistRound(s.ctx, &api.PersistRoundRequest{Round: r})), fault.Invalid)
	s.want("commit before the cut", s.finish(r, true), fault.Invalid)
	s.want("cut without the peer's marker", s.cut(r), fault.Deadline, fault.Aborted)
	s.question()
	s.want("abort", s.finish(r, false), fault.None)
}

// callAsDeposed makes calls with the token of an earlier leader.
func (s *session) callAsDeposed() {
	old, create, round := &api.Fence{Store: s.fence.GetStore(), Token: s.fence.GetToken() - 1}, s.request(), s.round(5)
	create.Fence, round.Fence = old, old
	for _, err := range []error{
		s.create(create), s.stepClocks(old), s.release(old), s.prepare(round, s.Peer.Name), s.destroy(old),
	} {
		s.want("a call of a deposed leader", err, fault.Stale)
	}
}
