package nodeagent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/lifecycle"
	"fermata/nodeagent/member"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/timeline"
	"fermata/protocol/wait"
)

// member admits a call of a round. It returns the cluster's member in rounds and a request for it,
// in which the caller still has to set the kind of call.
func (a *Agent) member(ctx context.Context, id *api.Round) (guest.Rounds, round.Request, error) {
	c, err := a.host.Fence(ctx, id.GetCluster(), id.GetFence())
	if err != nil {
		return nil, round.Request{}, err
	}
	if id.GetEpoch() == 0 {
		return nil, round.Request{}, fault.New(fault.Invalid, "round: epoch missing")
	}
	c.Call.Store(timeline.Serving(ctx))
	r := c.Rounds()
	if r == nil {
		return nil, round.Request{}, fault.New(fault.NotFound, "cluster %s has no guests on node %s", c.Name, a.cfg.Name)
	}
	return r, round.Request{
		Round: round.ID{Cluster: c.Name, Epoch: round.Epoch(id.Epoch)},
		Token: c.Token(id.Fence),
		To:    round.NodeID(a.cfg.Name),
	}, nil
}

// PrepareRound returns when the node's guests are ready to be cut, or when a report of the progress is due.
func (a *Agent) PrepareRound(ctx context.Context, in *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	r, req, err := a.member(ctx, in.GetRound())
	if err != nil {
		return nil, err
	}
	if len(in.Nodes) > lifecycle.MaxGuests {
		return nil, fault.New(fault.Invalid, "round of %d nodes, limit %d", len(in.Nodes), lifecycle.MaxGuests)
	}
	peers := a.host.Cluster(req.Round.Cluster).Record().Peers
	if req.Members, err = in.Members(slices.AppendSeq([]string{a.cfg.Name}, maps.Keys(peers))); err != nil {
		return nil, err
	}
	req.Call = round.CallPrepare
	if req.Options, err = in.RoundOptions(); err != nil {
		return nil, err
	}
	return prepare(ctx, r, req, in.GetReportAfterMs())
}

// CutRound returns when the node's guests are running again after the cut.
func (a *Agent) CutRound(ctx context.Context, in *api.CutRoundRequest) (*api.CutRoundReply, error) {
	r, req, err := a.member(ctx, in.GetRound())
	if err != nil {
		return nil, err
	}
	if delay := in.Delay(time.Now()); delay > 0 { // to the state machine, the call merely arrives later
		if err := wait.For(ctx, delay); err != nil {
			return nil, err
		}
	}
	req.Call = round.CallCut
	if _, err := r.Call(ctx, req); err != nil {
		return nil, err
	}
	return &api.CutRoundReply{}, nil
}

// PersistRound returns when the node's image is durable. Until then it reports progress.
func (a *Agent) PersistRound(ctx context.Context, in *api.PersistRoundRequest, report func(*api.PersistRoundUpdate) error) error {
	r, req, err := a.member(ctx, in.GetRound())
	if err != nil {
		return err
	}
	req.Call = round.CallPersist
	ended := make(chan struct{})
	var image *api.NodeImage
	go func() {
		defer close(ended)
		image, err = persist(ctx, r, req)
	}()
	ticker := time.NewTicker(storage.ReportEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ended:
			if err != nil {
				return err
			}
			return report(&api.PersistRoundUpdate{Image: image})
		case <-ticker.C:
			// If the receiver has gone, ctx ends too, and so does the call.
			done, total := r.Progress()
			_ = report(&api.PersistRoundUpdate{DoneBytes: done, TotalBytes: total})
		}
	}
}

// FinishRound returns when the node has recorded the outcome durably.
func (a *Agent) FinishRound(ctx context.Context, in *api.FinishRoundRequest) error {
	r, req, err := a.member(ctx, in.GetRound())
	if err != nil {
		return err
	}
	req.Call, req.Outcome = round.CallFinish, round.Aborted
	if in.Committed {
		req.Outcome = round.Committed
	}
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeFinish); err != nil {
		return err
	}
	if _, err := r.Call(ctx, req); err != nil {
		return err
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterFinish)
}

// StayRound prolongs or ends the stay of the guests after a final round's cut.
func (a *Agent) StayRound(ctx context.Context, in *api.StayRoundRequest) (*api.StayRoundReply, error) {
	id := in.GetRound()
	c, err := a.host.Fence(ctx, id.GetCluster(), id.GetFence())
	if err != nil {
		return nil, err
	}
	if id.GetEpoch() == 0 {
		return nil, fault.New(fault.Invalid, "round: epoch missing")
	}
	epoch, token := round.Epoch(id.GetEpoch()), c.Token(id.GetFence())
	reply := &api.StayRoundReply{Ended: c.EndedAt(epoch)}
	switch r, _ := c.Rounds().(*member.Rounds); {
	case r == nil:
	case in.GetResume():
		err = r.Wake(ctx, epoch, token)
	case in.GetRunOn():
		err = r.RunOn(ctx, epoch, token)
	default:
		reply.Paused, err = r.Prolong(ctx, epoch, token)
		reply.Resumed = err == nil && !reply.Paused && r.HasResumed(ctx, epoch)
	}
	return reply, err
}

// persist sends req, a Persist call, and decodes its answer, the node's image.
func persist(ctx context.Context, r guest.Rounds, req round.Request) (*api.NodeImage, error) {
	payload, err := r.Call(ctx, req)
	if err != nil {
		return nil, err
	}
	image := &api.NodeImage{}
	if err := proto.Unmarshal(payload, image); err != nil {
		return nil, fmt.Errorf("decode image: %w", err)
	}
	return image, nil
}
