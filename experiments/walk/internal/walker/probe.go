package walker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// drawWork returns what the guests do between two moves.
func drawWork(r *rand.Rand) guest.Work {
	return plan.Pick(r, 0, guest.Scribble, guest.Scribble, guest.Scribble) | plan.Pick(r, 0, 0, 0, guest.WriteDisks) |
		plan.Pick(r, 0, 0, 0, guest.Check)
}

func (w *walker) nextStamp() (stamp guest.Stamp) {
	w.note(func(*turn) { w.stamp++; stamp = w.stamp })
	return stamp
}

// probeAll gives all guests a new stamp, and waits until each has heard of it from its neighbour.
func (w *walker) probeAll(ctx context.Context, work guest.Work) error {
	stamp := w.nextStamp()
	w.log("  stamp %d", stamp)
	for _, c := range w.clusters {
		if err := w.probeCluster(ctx, c, stamp, work); err != nil {
			return err
		}
	}
	return nil
}

func (w *walker) probeCluster(ctx context.Context, c *api.Cluster, stamp guest.Stamp, work guest.Work) error {
	all, hopeful := errgroup.WithContext(ctx) // nobody hears from a guest that has missed the stamp
	for _, g := range c.GetGuests() {
		all.Go(func() error {
			// A new stamp whose answer gets lost would wipe out the evidence.
			if _, err := w.probe(ctx, c, g, 0, 0); err != nil {
				return err
			}
			a, err := w.probe(ctx, c, g, stamp, work|w.dueCheck(c, g))
			if err != nil || a.Heard == stamp {
				return err
			}
			hearing, cancel := context.WithTimeoutCause(hopeful, w.patience()/10,
				fmt.Errorf("guest %s of %s gets no frames", g.GetName(), c.GetName()))
			defer cancel()
			return wait.Backoff(hearing, 20*time.Millisecond, 200*time.Millisecond, func() (bool, error) {
				a, err := w.probe(ctx, c, g, 0, 0)
				return a.Heard == stamp, err
			})
		})
	}
	return all.Wait()
}

// dueCheck makes each incarnation of a guest read all that it has, once that has arrived. Reading it earlier would
// leave nothing lazy for the next steps.
func (w *walker) dueCheck(c *api.Cluster, g *api.GuestStatus) (work guest.Work) {
	if w.readsAll {
		return guest.Check
	}
	if g.GetMemory().GetMissingBytes()+g.GetDiskMissingBytes() > 0 {
		w.saw("guests asked", "before-all-had-arrived")
		return 0
	}
	w.note(func(*turn) {
		if !w.checked[incarnation(c, g)] {
			work = guest.Check
		}
	})
	return work
}

func incarnation(c *api.Cluster, g *api.GuestStatus) string {
	return fmt.Sprint(c.GetName(), g.GetName(), "@", g.GetEpoch(), g.GetPid())
}

// probe sends a guest one request.
func (w *walker) probe(
	ctx context.Context, c *api.Cluster, g *api.GuestStatus, stamp guest.Stamp, work guest.Work,
) (guest.Answer, error) {
	p := model.Probe{Span: model.Span{From: time.Now()}, Cluster: c.GetName(), Guest: g.GetName(), Stamp: stamp}
	defer w.note(func(t *turn) { t.Probes = append(t.Probes, p) })
	a, err := guest.Ask(ctx, w.rig.Console(g.GetNode(), p.Cluster, p.Guest), stamp, work, w.patience()/10)
	if err != nil {
		return a, fmt.Errorf("guest %s of %s does not answer: %w", p.Guest, p.Cluster, err)
	}
	p.To, p.Answer = time.Now(), &a
	if work&guest.Check != 0 {
		w.note(func(*turn) { w.checked[incarnation(c, g)] = true })
		w.saw("guests asked", "to-read-everything")
	}
	return a, nil
}

// letRun leaves time to automatic work. Its stamps tell the checkpoints of that time apart.
func (a *act) letRun() error {
	c := a.clusterNamed(a.cluster)
	for range 2 + a.rand.IntN(6) {
		a.sleep(100 * time.Millisecond)
		stamp, work := a.nextStamp(), drawWork(a.rand)&^guest.Check
		for _, g := range c.GetGuests() {
			if _, err := a.probe(a.ctx, c, g, stamp, work); err != nil {
				return nil // it has to answer only at rest
			}
		}
	}
	return nil
}

// stampAll keeps giving stamps to each guest of all clusters, until it fails to answer or end is called. A guest that
// runs on after a cut thus answers with stamps that the checkpoint lacks.
func (a *act) stampAll() (end func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(a.ctx))
	work := drawWork(a.rand) & guest.WriteDisks
	var all sync.WaitGroup
	for _, c := range a.clusters {
		for _, g := range c.GetGuests() {
			all.Go(func() {
				for wait.For(ctx, 25*time.Millisecond) == nil {
					if _, err := a.probe(ctx, c, g, a.nextStamp(), work); err != nil {
						return
					}
				}
			})
		}
	}
	return func() {
		cancel()
		all.Wait()
	}
}
