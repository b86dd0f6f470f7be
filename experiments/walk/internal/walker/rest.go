package walker

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

// maxAttempts is the number of recoveries in a row from which the walk resets their count, and so their back-off.
const maxAttempts = 3

var errRepaired = errors.New("a cluster had to be repaired")

// rest brings the installation to rest, questions the guests, and has the turn judged.
func (w *walker) rest(ctx context.Context, r *rand.Rand) error { return w.restAfter(ctx, drawWork(r)) }

// restAfter is rest with the work that the guests are asked to do.
func (w *walker) restAfter(ctx context.Context, work guest.Work) error {
	before := w.clusters
	err := w.await(ctx, model.SilentGuest, func() error {
		if err := w.await(ctx, model.Stuck, func() error { return w.settle(ctx) }); err != nil {
			return err
		}
		if err := w.probeAll(ctx, work); err != nil {
			w.log("  %v", err)
			return err
		}
		if err := w.excuseOverflow(); err != nil {
			return err
		}
		probed := w.clusters
		if err := w.look(ctx); err != nil {
			return err
		}
		if !slices.EqualFunc(probed, w.clusters, model.SameRun) {
			return errors.New("a cluster has changed while its guests were asked")
		}
		return nil
	})
	if err == nil {
		err = w.awaitSingle(ctx)
	}
	if err == nil {
		err = w.collect(ctx)
	}
	if err == nil {
		err = w.explainRuns(before)
	}
	if err != nil {
		return err
	}
	w.turn.To = time.Now()
	if err = w.noteCopies(); err == nil {
		err = w.model.Judge(w.turn.Turn)
	}
	w.turn = turn{Turn: model.Turn{Span: model.Span{From: w.turn.To}}}
	w.notePolicies()
	return err
}

// explainRuns checks that no recovery came without a cause, and notes those that a dead leader may not have reported.
func (w *walker) explainRuns(before []*api.Cluster) error {
	t := &w.turn
	if slices.Contains(t.seen, history.Recovery+history.Done) && !t.mayFall {
		return model.LostGuest.Found("a cluster had to be recovered, although nothing has harmed it")
	}
	for _, c := range w.clusters {
		same := slices.ContainsFunc(before, func(b *api.Cluster) bool { return model.SameRun(b, c) })
		if !same && t.mayFall && model.RecoversItself(c) && slices.Contains(t.seen, history.LeaderElected) {
			t.Restores = append(t.Restores,
				model.Restore{Span: model.Span{From: t.From}, Cluster: c.GetName(), Choice: model.Recovery})
		}
	}
	return nil
}

// settle does what an operator would do after a move. It returns an error until all clusters run.
func (w *walker) settle(ctx context.Context) error {
	if err := w.checkNodes(ctx); err != nil {
		return err
	}
	if err := w.look(ctx); err != nil {
		return err
	}
	if err := w.tidy(ctx); err != nil {
		return err
	}
	if w.clusterNamed(original) == nil {
		return w.alone(ctx, original).repair(nil)
	}
	for _, c := range w.clusters {
		a := w.alone(ctx, c.GetName())
		recovery := c.GetRecovery()
		if recovery.GetAttempts() > maxAttempts && model.RecoversItself(c) {
			return cmp.Or(a.setRecovery(true), errRepaired)
		}
		if hasFinished(c) {
			return a.revive(c)
		}
		if c.GetState() == api.ClusterState_CLUSTER_STATE_RUNNING && len(c.GetLeftovers()) == 0 &&
			recovery.GetPhase() != "pending" {
			continue
		}
		if model.AwaitsCheckpoint(c) {
			a.log("  repair: %s", model.Describe(c))
			return cmp.Or(unexcused(a.take()), errRepaired)
		}
		if model.IsDown(c) && !model.WillReturn(c) {
			return a.repair(c)
		}
		return errors.New(model.Describe(c))
	}
	return nil
}

// tidy takes back the cordons and injected faults of a move.
func (w *walker) tidy(ctx context.Context) error {
	a := w.alone(ctx, original)
	for _, node := range w.turn.cordoned {
		if err := a.run("node uncordon %s", node); err != nil {
			return err
		}
	}
	for _, c := range w.clusters {
		if w.turn.injected && !model.IsDown(c) {
			if err := a.run("inject clear %s", c.GetName()); err != nil {
				return err
			}
		}
	}
	w.turn.cordoned, w.turn.injected = nil, false
	return nil
}

// repair brings back a cluster that is down, or deleted if c is nil. A branch is removed instead.
func (a *act) repair(c *api.Cluster) error {
	if err := cmp.Or(a.readEvents(a.ctx), a.list(a.ctx)); err != nil {
		return err
	}
	a.log("  repair: %s", model.Describe(c))
	if !a.turn.mayFall {
		return model.LostGuest.Found("nothing has harmed it, but %s", model.Describe(c))
	}
	var err error
	switch {
	case a.cluster != original:
		err = a.remove(a.cluster)
	case slices.ContainsFunc(a.turn.Listed, func(c model.Checkpoint) bool { return c.Cluster == original }):
		if err = a.restore("rollback", "", ""); err != nil && unexcused(err) == nil {
			err = a.restore("rollback", a.recent(a.stable()), "")
		}
	case c == nil:
		err = a.create()
	default:
		err = a.boot()
	}
	return cmp.Or(unexcused(err), errRepaired)
}
