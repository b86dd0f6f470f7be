package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// start is the operation that boots every guest of a cluster afresh.
type start struct {
	*Runner
	req     *api.StartClusterRequest
	cluster string
	up      *incarnate.Raise
	begun   time.Time

	target incarnate.Plan    // set by plan
	place  incarnate.Planner // changes target; set by plan
}

// Start boots every guest of a cluster afresh. It first drains the last work of the guests before them.
func (r *Runner) Start(ctx context.Context, req *api.StartClusterRequest, p Progress) (*api.Event, error) {
	var undrained error
	if !store.IsJobCluster(req.GetName()) { // a job that boots has given up its checkpoints
		if undrained = r.drainLast(ctx, req.GetName(), false, p); ctx.Err() != nil {
			return nil, asked(ctx, ctx.Err())
		}
		if errors.Is(undrained, tiers.ErrSlow) || errors.Is(undrained, tiers.ErrUntried) {
			return nil, fault.WithHint(undrained, "try again; a start would give up work that is only in the tiers")
		}
	}
	result, err := r.doOnce(ctx, store.Start, req.GetName(), req.GetRequestId(), r.starting(req, p))
	if err == nil && undrained != nil { // a start that fails keeps them
		p(&api.Event{Step: string(store.Start), Text: api.GivesUpWork + text.OneLine(undrained)})
	}
	return result, err
}

func (r *Runner) starting(req *api.StartClusterRequest, p Progress) *start {
	up := r.leader.Raise(incarnate.Order{Kind: store.Start, Into: req.GetName(), Request: req, Progress: p})
	return &start{Runner: r, req: req, cluster: req.GetName(), up: up, begun: time.Now()}
}

func (r *Runner) reviveStart(rec store.Operation) (operation, error) {
	req := &api.StartClusterRequest{}
	in, err := incarnate.IntentOf(rec, req)
	if err != nil {
		return nil, err
	}
	s := r.starting(req, quiet)
	s.up.Resume(rec, in)
	return s, nil
}

func (s *start) screen(ctx context.Context) error {
	c, err := s.Store.Cluster(ctx, s.cluster)
	if err != nil {
		return err
	}
	return s.refuseStarted(ctx, c)
}

func (s *start) answer(ctx context.Context, _ store.Cluster, _ store.Completion) (*api.Event, error) {
	return s.result(ctx, s.cluster)
}

func (s *start) plan(ctx context.Context) error {
	return failed(ctx, s.up, s.unlessRemoved(ctx, s.choose(ctx)))
}

func (s *start) choose(ctx context.Context) error {
	c, err := s.Store.Cluster(ctx, s.cluster)
	if err != nil {
		return err
	}
	if s.up.Phase() == incarnate.Planning {
		if err := s.refuseStarted(ctx, c); err != nil {
			return err
		}
		if newest := s.Archive.Newest(ctx, s.cluster); newest != "" && c.Job.ID == "" {
			s.up.Progress(&api.Event{Step: string(store.Start), Text: fmt.Sprintf(
				"cluster %s has checkpoints; start boots its guests afresh, `fermata restart %s` would go back to %s", s.cluster, s.cluster, newest)})
		}
	}
	guests, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	job, err := c.Tenant()
	if err != nil {
		return err
	}
	if err := s.up.Look(ctx, nil); err != nil {
		return err
	}
	s.target.Spec = c.Spec
	wishes := assign.Wishes{On: s.req.GetOn(), Job: job}
	if assign.Unsettled(guests) {
		if s.target.Spec, err = s.settle(ctx, guests, wishes); err != nil {
			return err
		}
	}
	standard := getsStandardDevices(c, s.up.Seen.Usable())
	settled, notes := assign.SettleTransports(guests, s.possibleNodes(), wishes)
	if widened := standard && guests.WidenNetworks(); widened || settled { // checkpoints store the specification
		if s.target.Spec, err = guests.Encode(); err != nil {
			return err
		}
	}
	if standard {
		guests.AddStandardDevices()
	}
	s.place = func(ctx context.Context, refused assign.Refusals) (_ *incarnate.Plan, err error) {
		wishes.Refused = refused
		if s.target.Layout, err = assign.Guests(guests, s.up.Seen, wishes); err != nil {
			return nil, err
		}
		s.target.Notes = append(s.target.Notes, notes...)
		return &s.target, s.findImages(ctx)
	}
	first, err := s.place(ctx, nil)
	if err != nil {
		return err
	}
	return s.up.Negotiate(ctx, first, s.place)
}

// refuseStarted refuses to start a cluster that has already been started.
func (r *Runner) refuseStarted(ctx context.Context, c store.Cluster) error {
	if err := life.MayBoot(c); err != nil || !life.Of(c).Up() {
		return err
	}
	shown, err := r.Status.Cluster(ctx, c.Name)
	if err != nil {
		return err
	}
	if shown.GetState() == api.ClusterState_CLUSTER_STATE_RUNNING {
		return fault.New(fault.Busy, "cluster %s is running", c.Name)
	}
	lost := func(g *api.GuestStatus) bool {
		return g.GetState() != api.GuestState_GUEST_STATE_RUNNING && g.GetState() != api.GuestState_GUEST_STATE_PAUSED
	}
	if !slices.ContainsFunc(shown.GetGuests(), lost) {
		// The reason of a paused guest names the way forward, which may lose less than a rollback.
		return fault.New(fault.Busy, "cluster %s was started already, and now %s", c.Name, shown.GetReason())
	}
	return fault.New(fault.Busy, "cluster %s was started already, and now %s; %s", c.Name, shown.GetReason(), r.Status.WayForward(ctx, c.Name))
}

func (s *start) run(ctx context.Context) (*api.Event, error) {
	_, err := s.up.Insist(ctx, &s.target, s.place)
	if err == nil {
		err = s.up.Succeed()
	}
	if err != nil {
		return nil, failed(ctx, s.up, s.unlessRemoved(ctx, err))
	}
	s.Logger.Info("cluster started", "cluster", s.cluster, "epoch", s.up.Epoch(), "guests", len(s.target.Where), "elapsed", time.Since(s.begun))
	return s.result(ctx, s.cluster)
}

func (s *start) recover(ctx context.Context) error { return s.carryOn(ctx, s.up, s) }
