package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// brought is the result of bringing guests up.
type brought struct {
	made            deploy.Made
	clockNotStepped []string // guests whose clock could not be set, each with the reason
}

// bringUp creates the guests of every part and releases them together. If stepClock is set,
// their clocks are set before any frame flows. On error guests may remain; tearDown ends
// them.
func (r *Runner) bringUp(ctx context.Context, inc deploy.Incarnation, parts []deploy.Part, stepClock bool, p Progress) (b brought, err error) {
	p(&api.Event{Step: deploy.StepCreate})
	if b.made, err = r.Deployer.Create(ctx, inc, parts, p); err != nil {
		return b, err
	}
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterCreate); err != nil {
		return b, err
	}
	if err := ctx.Err(); err != nil {
		return b, context.Cause(ctx)
	}
	b.clockNotStepped, err = r.release(ctx, inc, partNodes(parts), stepClock, p)
	return b, err
}

// release releases guests that have been created, all together. If stepClock is set, their
// clocks are set before any frame flows. It returns the guests whose clock could not be set,
// each with the reason. It is idempotent.
func (r *Runner) release(ctx context.Context, inc deploy.Incarnation, nodes []deploy.Node, stepClock bool, p Progress) (notStepped []string, err error) {
	for _, node := range nodes {
		r.Nodes.NoteCreated(node.Name)
	}
	if stepClock {
		p(&api.Event{Step: deploy.StepClocks})
		if notStepped, err = r.Deployer.StepClocks(ctx, inc, nodes); err != nil {
			return notStepped, err
		}
	}
	p(&api.Event{Step: deploy.StepRelease})
	return notStepped, r.Deployer.Release(ctx, inc, nodes)
}

// tearDown ends the cluster's guests on the nodes after cause made a start or restart fail,
// and records the resulting state of the cluster. It continues while the term lasts, even
// if the caller has gone. It returns the error for the caller.
func (r *Runner) tearDown(inc deploy.Incarnation, id string, nodes []deploy.Node, cause error) error {
	if r.Term.Context().Err() != nil {
		// A successor finds the record of the operation and cleans up.
		return fault.Wrap(fault.Unknown, errors.Join(term.ErrDeposed, cause), "")
	}
	r.Logger.Warn("start or restart failed, ending its guests", "cluster", inc.Cluster, "epoch", inc.Epoch, "reason", cause)
	state, reason := api.ClusterState_CLUSTER_STATE_STOPPED, cause.Error()
	destroyErr := r.Deployer.Destroy(r.Term.Context(), inc, nodes)
	if destroyErr != nil {
		state = api.ClusterState_CLUSTER_STATE_BROKEN
		reason = fmt.Sprintf("%s; ending the guests also failed: %s", cause, destroyErr)
	}
	err := r.Term.End(inc.Cluster, id, settle(state, reason))
	if destroyErr != nil || err != nil {
		// The class stays that of the cause.
		return fault.Wrap(fault.ClassOf(cause), errors.Join(cause, destroyErr, err), "")
	}
	return cause
}

// start is the operation that boots every guest of a cluster afresh.
type start struct {
	raising
	req *api.StartClusterRequest

	target target // set by plan
}

// Start boots every guest of a cluster afresh.
func (r *Runner) Start(ctx context.Context, req *api.StartClusterRequest, p Progress) (*api.Event, error) {
	return r.doOnce(ctx, store.Start, req.GetName(), req.GetRequestId(), r.starting(req, p))
}

func (r *Runner) starting(req *api.StartClusterRequest, p Progress) *start {
	return &start{req: req, raising: raising{
		Runner: r, kind: store.Start, cluster: req.GetName(), request: req, p: p, begun: time.Now(),
	}}
}

func (r *Runner) reviveStart(rec store.Operation) (operation, error) {
	req := &api.StartClusterRequest{}
	in, err := decodeIntent(rec, req)
	if err != nil {
		return nil, err
	}
	s := r.starting(req, quiet)
	s.resume(rec, in)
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

func (s *start) plan(ctx context.Context) error { return s.failed(ctx, s.choose(ctx)) }

func (s *start) choose(ctx context.Context) error {
	c, err := s.Store.Cluster(ctx, s.cluster)
	if err != nil {
		return err
	}
	if s.op == "" {
		if err := s.refuseStarted(ctx, c); err != nil {
			return err
		}
		if newest := s.Archive.Newest(ctx, s.cluster); newest != "" && c.Job.ID == "" {
			s.p(&api.Event{Step: string(store.Start), Text: fmt.Sprintf(
				"cluster %s has checkpoints; start boots its guests afresh, `fermata restart %s` would go back to %s", s.cluster, s.cluster, newest)})
		}
		s.before = formerOf(c)
	}
	guests, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	job, err := c.Tenant()
	if err != nil {
		return err
	}
	if s.seen, err = s.Nodes.InventoryFor(ctx, s.cluster, nil); err != nil {
		return err
	}
	s.target.spec = c.Spec
	wishes := assign.Wishes{On: s.req.GetOn(), Job: job}
	if assign.Unsettled(guests) {
		if s.target.spec, err = s.settle(ctx, guests, wishes); err != nil {
			return err
		}
	}
	if s.target.Layout, err = assign.Guests(guests, s.seen, wishes); err != nil {
		return err
	}
	if err := s.findImages(ctx); err != nil {
		return err
	}
	if err := s.check(ctx, s.target); err != nil {
		return err
	}
	if s.op == "" {
		s.noteUnreachable(c)
	}
	return nil
}

// refuseStarted refuses to start a cluster that has already been started.
func (r *Runner) refuseStarted(ctx context.Context, c store.Cluster) error {
	if c.State != api.ClusterState_CLUSTER_STATE_RUNNING {
		return nil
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
	if err := s.boot(ctx); err != nil {
		return nil, err
	}
	return s.result(ctx, s.cluster)
}

func (s *start) boot(ctx context.Context) error {
	_, err := s.raise(ctx, s.target)
	if err == nil {
		err = s.succeed()
	}
	if err != nil {
		return s.failed(ctx, err)
	}
	s.Logger.Info("cluster started", "cluster", s.cluster, "epoch", s.incarnation.Epoch, "guests", len(s.target.Where), "elapsed", time.Since(s.begun))
	return nil
}

func (s *start) recover(ctx context.Context) error {
	return s.carryOn(ctx, func(ctx context.Context) error {
		if err := s.plan(ctx); err != nil {
			return err
		}
		return s.boot(ctx)
	})
}

func partNodes(parts []deploy.Part) []deploy.Node {
	nodes := make([]deploy.Node, 0, len(parts))
	for _, p := range parts {
		nodes = append(nodes, p.Node)
	}
	return nodes
}
