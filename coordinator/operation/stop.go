package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// stop is the operation that ends every guest of a cluster.
type stop struct {
	*Runner
	name     string
	progress Progress
	waits    store.Waiting // zero: the cluster is to stay stopped

	cluster store.Cluster   // set by plan
	stored  store.Operation // record left by another leader; only for recover
}

// Stop ends every guest of a cluster. Once it has begun, it continues even if the caller
// disconnects, because a half-stopped cluster is useless.
func (r *Runner) Stop(ctx context.Context, req *api.StopClusterRequest, p Progress) (*api.Event, error) {
	return r.doOnce(ctx, store.Stop, req.GetName(), req.GetRequestId(), &stop{Runner: r, name: req.GetName(), progress: p})
}

func (s *stop) screen(context.Context) error { return nil }

func (s *stop) answer(ctx context.Context, _ store.Cluster, _ store.Completion) (*api.Event, error) {
	return s.result(ctx, s.name)
}

func (s *stop) plan(ctx context.Context) (err error) {
	s.cluster, err = s.Store.Cluster(ctx, s.name)
	return err
}

func (s *stop) run(ctx context.Context) (*api.Event, error) {
	begun, lasts := time.Now(), s.Term.Context()
	begins := life.Change(life.BeginStop{Waits: s.waits, At: s.Clock.Now()})
	id, err := s.begin(ctx, store.Operation{Kind: store.Stop, Cluster: s.name}, begins)
	if err != nil {
		return nil, err
	}
	_ = begins(&s.cluster) // it has fitted the same record in the store
	s.progress(&api.Event{Step: deploy.StepDestroy})
	unended := s.cluster.AssignedNodes()
	if err = failpoint.Inject(lasts, failpoint.CoordinatorAfterRecord); err == nil {
		unended, err = s.endGuests(lasts, s.cluster, unended)
	}
	if err == nil {
		err = failpoint.Inject(lasts, failpoint.CoordinatorAfterDestroy)
	}
	end := life.FinishStop{Operation: id, Unended: unended}
	if err != nil {
		end.Failed, end.Reason = true, err.Error()
	}
	if lasts.Err() != nil {
		return nil, fault.Wrap(fault.Unknown, context.Cause(lasts), "")
	}
	if err == nil {
		err = failpoint.Inject(lasts, failpoint.CoordinatorBeforeEnd)
	}
	if endErr := s.Term.End(s.name, id, life.Change(end)); endErr != nil {
		return nil, errors.Join(err, endErr)
	}
	if err != nil {
		return nil, err
	}
	s.Logger.Info("cluster stopped", "cluster", s.name, "elapsed", time.Since(begun))
	return s.result(lasts, s.name)
}

// recover completes a stop that was interrupted.
func (s *stop) recover(ctx context.Context) error { return s.endInterrupted(ctx, s.stored, "") }

// endInterrupted ends the guests of an operation that cannot be continued.
func (r *Runner) endInterrupted(ctx context.Context, op store.Operation, why string) error {
	c, err := r.Store.Cluster(ctx, op.Cluster)
	if err != nil {
		return err
	}
	unended, err := r.endGuests(ctx, c, c.AssignedNodes())
	if ctx.Err() != nil {
		return errors.Join(context.Cause(ctx), err)
	}
	end := life.FinishStop{Unended: unended, Failed: err != nil}
	if end.Reason = fmt.Sprintf("%s was interrupted%s; the guests were ended", op.Kind, why); end.Failed {
		end.Reason = fmt.Sprintf("%s was interrupted%s; ending the guests failed: %s", op.Kind, why, err)
	}
	if op.Kind == store.Stop {
		end.Operation = op.ID
	}
	return r.Term.End(op.Cluster, op.ID, life.Change(end))
}

// endGuests ends the guests of a cluster on the named nodes and on every other live
// node. The nodes of a job end its guests themselves, so for those it waits for no lost node, and calls no others.
// The same goes for a cluster that is to wait, because other nodes may be shutting down, too.
//
// It returns the nodes that have not confirmed, except for those that an operator has made the site forget.
func (r *Runner) endGuests(ctx context.Context, c store.Cluster, nodes []string) (unended []string, err error) {
	var infos []*api.NodeInfo
	onlyOwn := c.Job.ID != "" || c.Waits()
	if !onlyOwn {
		infos, err = r.registered(ctx)
	} else {
		infos, err = r.leader.Registered(ctx, nodes)
	}
	if err != nil {
		return nodes, err
	}
	seen := inventory.Registered(infos)
	targets, err := seen.Named(nodes)
	for _, v := range seen {
		switch i := slices.Index(targets, v); {
		case onlyOwn && i >= 0 && r.Nodes.Lost(v.Info.GetName()) != nil:
			err = errors.Join(err, fault.New(fault.Unavailable, "node %s %s", v.Info.GetName(), v.Silence()))
			targets, unended = slices.Delete(targets, i, i+1), append(unended, v.Info.GetName())
		case !onlyOwn && i < 0 && v.Alive:
			targets = append(targets, v)
		}
	}
	failures := r.Deployer.DestroyEach(ctx, r.leader.Incarnation(c.Name, c.Epoch), inventory.Places(targets))
	for i, failure := range failures {
		if failure != nil {
			unended = append(unended, targets[i].Info.GetName())
		}
	}
	return unended, errors.Join(err, errors.Join(failures...))
}
