package coordinatortest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/wait"
)

// Outcome returns the outcome of a round that was reported to the agent.
func (a *Agent) Outcome(name string, epoch uint64) (committed, reported bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[name]; c != nil {
		committed, reported = c.committed[epoch]
	}
	return committed, reported
}

// SetAhead sets the node's clock ahead of the others, from the next cut on.
func (a *Agent) SetAhead(by time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ahead = by
}

// Frames makes the next cut find n frames in flight to a guest.
func (a *Agent) Frames(name, guest string, n uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.clusters[name].guests[guest].frames = n
}

// StoreSlowly makes the node report that it hardly advances with its image, until release is called.
func (a *Agent) StoreSlowly() (release func()) {
	a.slow.Store(true)
	return func() { a.slow.Store(false) }
}

// PrepareRound implements api.NodeServer.
func (a *Agent) PrepareRound(ctx context.Context, in *api.PrepareRoundRequest) (*api.PrepareRoundReply, error) {
	options, err := in.RoundOptions()
	if err != nil {
		return nil, err
	}
	req := round.Request{Call: round.CallPrepare, Options: options}
	return &api.PrepareRoundReply{}, a.meet(ctx, Prepare, func() (err error) {
		name := in.GetRound().GetCluster()
		if req.Members, err = in.Members(append(a.Peers(name), a.cfg.Name)); err != nil && len(a.Guests(name)) > 0 {
			return err
		}
		_, err = a.step(ctx, in.GetRound(), req)
		return err
	})
}

// CutRound implements api.NodeServer.
func (a *Agent) CutRound(ctx context.Context, in *api.CutRoundRequest) (*api.CutRoundReply, error) {
	if delay := in.Delay(time.Now()); delay > 0 {
		if err := wait.For(ctx, delay); err != nil {
			return nil, err
		}
	}
	return &api.CutRoundReply{}, a.meet(ctx, Cut, func() error {
		_, err := a.step(ctx, in.GetRound(), round.Request{Call: round.CallCut})
		return err
	})
}

// PersistRound implements api.NodeServer.
func (a *Agent) PersistRound(in *api.PersistRoundRequest, stream grpc.ServerStreamingServer[api.PersistRoundUpdate]) error {
	return a.meet(stream.Context(), Persist, func() error {
		total := uint64(len(a.Guests(in.GetRound().GetCluster()))) * MemoryBytes
		if err := stream.Send(&api.PersistRoundUpdate{TotalBytes: total}); err != nil {
			return err
		}
		err := wait.Until(stream.Context(), 100*time.Millisecond, func() (bool, error) {
			if !a.slow.Load() {
				return true, nil
			}
			return false, stream.Send(&api.PersistRoundUpdate{DoneBytes: 1, TotalBytes: total})
		})
		if err != nil {
			return err
		}
		payload, err := a.step(stream.Context(), in.GetRound(), round.Request{Call: round.CallPersist})
		if err != nil {
			return err
		}
		image := &api.NodeImage{}
		if err := proto.Unmarshal(payload, image); err != nil {
			return err
		}
		a.keepPart(in.GetRound(), image)
		return stream.Send(&api.PersistRoundUpdate{DoneBytes: total, TotalBytes: total, Image: image})
	})
}

// FinishRound implements api.NodeServer.
func (a *Agent) FinishRound(ctx context.Context, in *api.FinishRoundRequest) (*api.FinishRoundReply, error) {
	req := round.Request{Call: round.CallFinish, Outcome: round.Aborted}
	if in.GetCommitted() {
		req.Outcome = round.Committed
	}
	return &api.FinishRoundReply{}, a.meet(ctx, Finish, func() error {
		_, err := a.step(ctx, in.GetRound(), req)
		return err
	})
}

// StayRound implements api.NodeServer.
func (a *Agent) StayRound(ctx context.Context, in *api.StayRoundRequest) (*api.StayRoundReply, error) {
	reply, id := &api.StayRoundReply{}, in.GetRound()
	return reply, a.meet(ctx, Stay, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		c, err := a.admit(id.GetCluster(), id.GetFence())
		if err != nil {
			return err
		}
		if id.GetEpoch() == 0 {
			return fault.New(fault.Invalid, "round: epoch missing")
		}
		switch reply.Ended = c.final == id.GetEpoch(); {
		case c.member == nil:
		case in.GetResume():
			c.member.machine.Wake(round.Epoch(id.GetEpoch()), c.token)
			c.member.work(ctx)
		case in.GetRunOn():
			c.member.machine.RunOn(round.Epoch(id.GetEpoch()), c.token)
			c.member.work(ctx)
		default:
			reply.Paused = c.member.machine.Prolong(round.Epoch(id.GetEpoch()), c.token)
			reply.Resumed = c.member.machine.HasResumed(round.Epoch(id.GetEpoch()))
		}
		return nil
	})
}

// LoseBase makes the rounds that are a last chance report that a restart needs a base image.
func (a *Agent) LoseBase(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lostBase = name
}

// Paused reports whether a final round keeps the guests of a cluster paused.
func (a *Agent) Paused(name string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[name]
	return c != nil && c.member != nil && c.member.machine.Stopped()
}

// Wake resumes those guests, as the end of their lease does.
func (a *Agent) Wake(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[name]
	c.member.machine.Wake(c.member.machine.Epoch(), c.token)
	c.member.work(context.Background())
}

// step admits a call of the round id, addresses req to the cluster's member, and returns its answer.
func (a *Agent) step(ctx context.Context, id *api.Round, req round.Request) (payload []byte, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c, err := a.admit(id.GetCluster(), id.GetFence())
	if err != nil {
		return nil, err
	}
	req.Round = round.ID{Cluster: id.GetCluster(), Epoch: round.Epoch(id.GetEpoch())}
	req.Token, req.To = c.token, round.NodeID(a.cfg.Name)
	a.checkPromises(c, req)
	switch {
	case id.GetEpoch() == 0:
		return nil, fault.New(fault.Invalid, "round: epoch missing")
	case c.member == nil:
		return nil, a.noGuests(id.GetCluster())
	}
	payload, err = c.member.call(ctx, req)
	if len(payload) > 0 {
		c.persisted[id.GetEpoch()] = true
	}
	return payload, err
}

// checkPromises records the outcome that req reports and the promises that it breaks.
//
// Preconditions: mu is held.
func (a *Agent) checkPromises(c *cluster, req round.Request) {
	broke := func(format string, args ...any) {
		a.broken = append(a.broken, req.String()+": "+fmt.Sprintf(format, args...))
	}
	epoch := uint64(req.Round.Epoch)
	switch req.Call {
	case round.CallPrepare:
		if epoch <= c.epoch {
			broke("the incarnation began in epoch %d", c.epoch)
		}
		if o := req.Options; !slices.Contains(req.Members, req.To) || o.PauseBudget == 0 || o.SkewBudget == 0 {
			broke("members %v, pause budget %s, skew budget %s", req.Members, o.PauseBudget, o.SkewBudget)
		}
	case round.CallFinish:
		committed := req.Outcome == round.Committed
		if before, reported := c.committed[epoch]; reported && before != committed {
			broke("the other outcome was reported before")
		}
		if committed && !c.persisted[epoch] {
			broke("this node has stored no image")
		}
		c.committed[epoch] = committed
	}
}
