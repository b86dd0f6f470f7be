package walker

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/tally"
	"fermata/protocol/wait"
)

var errSkipped = errors.New("the step has nothing to work on")

// scene is what the steps of one move share.
type scene struct {
	cluster string
	shared  bool     // the move has several steps, which may disturb each other
	steps   []string // their names, and those of further faults; guarded by walker.mu

	first     step
	usual     time.Duration   // about how long it takes
	interrupt func()          // presses Ctrl-C on the first step
	over      <-chan struct{} // closed when that has ended
	failure   error           // its result, from then on
}

// act is one step in progress.
type act struct {
	*walker
	*scene
	ctx   context.Context
	rand  *rand.Rand
	ready func() // lets the first step begin, if this one leads
	index int    // in steps
}

// move takes the steps of a move, and comes to rest.
func (w *walker) move(ctx context.Context, m plan.Move) error {
	r := rand.New(rand.NewPCG(m.Seed, 0))
	cluster := original
	if other := plan.Pick(r, w.clusters...); m.Sequel && w.clusterNamed(w.subject) != nil {
		cluster = w.subject
	} else if r.IntN(2) == 0 {
		cluster = other.GetName()
	}
	w.subject, w.wishes = cluster, m.Wishes
	all := []step{stepNamed(m.Step)}
	wants := all[0].traits
	for _, name := range m.Beside {
		all, wants = append(all, stepNamed(name)), wants|stepNamed(name).traits
	}
	w.log("STEP %d on %s: %s", w.tally.Moves+1, cluster, m)
	a := w.alone(ctx, cluster)
	a.rand = rand.New(rand.NewPCG(r.Uint64(), 0))
	if err := cmp.Or(a.endSchedule(), a.prepare(wants)); err != nil {
		return err
	}
	var taken []string
	var failure error
	errs := w.perform(ctx, cluster, all, m.Seed)
	for i, err := range errs {
		outcome := tally.Succeeded
		if r, refused := errors.AsType[*excuse.Refusal](err); refused {
			if r.Reconsider(idle(all, errs)); !r.Excused && (len(all) > 1 || r.InTime) {
				r.Excused = w.readEvents(ctx) == nil && w.turn.lostNode() && excuse.Gone(r)
			}
		}
		if errors.Is(err, errSkipped) {
			outcome = tally.Skipped
		} else if taken = append(taken, all[i].name); unexcused(err) != nil {
			outcome, failure = tally.Failed, cmp.Or(failure, unexcused(err))
		} else if err != nil {
			outcome = tally.Excused
		}
		w.tally.Outcomes.Count(all[i].name, outcome, 1)
	}
	if len(taken) > 0 {
		w.tally.Moved(taken)
	}
	if failure != nil {
		return failure
	}
	before := w.stableCheckpoints()
	if err := w.rest(ctx, r); err != nil {
		return err
	}
	if worked, err := a.concludeCampaigns(); err != nil {
		return err
	} else if worked {
		if err := w.rest(ctx, r); err != nil {
			return err
		}
	}
	// What has survived a deletion must still restart.
	now := w.stableCheckpoints()
	if slices.ContainsFunc(before, func(id string) bool { return !slices.Contains(now, id) }) {
		return w.audit(ctx, r, 1)
	}
	return nil
}

// idle returns the steps beside the first that have done nothing. A cancel or a failpoint that has missed the first
// step may still have hit another.
func idle(all []step, errs []error) (names []string) {
	for i := 1; i < len(all); i++ {
		if errors.Is(errs[i], errSkipped) && !slices.Contains([]string{"cancel", "failpoint", all[0].name}, all[i].name) {
			names = append(names, all[i].name)
		}
	}
	return names
}

// prepare gives a cluster the checkpoints that the steps of a move want.
func (a *act) prepare(wants traits) error {
	if a.oneIn(8) {
		wants &^= undrained
	}
	for range 2 { // the first transient checkpoint of a run becomes a stable one
		var err error
		since := a.clusterNamed(a.cluster).GetGuests()[0].GetEpoch()
		fresh := func(c model.Checkpoint) bool { return c.Transient && c.Epoch > since }
		switch {
		case wants&saved != 0 && len(a.stable()) == 0:
			err = a.take()
		case wants&undrained != 0 && a.Settings.TierMiB > 0 && !slices.ContainsFunc(a.model.Checkpoints(a.cluster), fresh):
			err = a.take("--transient")
		default:
			return nil
		}
		if err := cmp.Or(unexcused(err), a.rest(a.ctx, a.rand)); err != nil {
			return err
		}
	}
	return nil
}

// perform runs the first step. Each other one begins before it, or at some moment of the time that it usually takes.
func (w *walker) perform(ctx context.Context, cluster string, all []step, seed uint64) []error {
	interruptible, interrupt := context.WithCancel(ctx)
	defer interrupt()
	over := make(chan struct{})
	s := &scene{cluster: cluster, shared: len(all) > 1, first: all[0], interrupt: interrupt, over: over}
	if s.usual = 200 * time.Millisecond; all[0].traits&lengthy != 0 {
		s.usual = 2 * w.lease()
	}
	s.usual = cmp.Or(w.took[all[0].name], s.usual)
	for _, step := range all {
		s.steps = append(s.steps, step.name)
	}
	errs, prepared := make([]error, len(all)), time.Now()
	var leading, beside sync.WaitGroup
	leading.Add(len(all) - 1)
	for i := 1; i < len(all); i++ {
		a := &act{w, s, ctx, rand.New(rand.NewPCG(seed, uint64(i+1))), sync.OnceFunc(leading.Done), i}
		beside.Go(func() {
			defer a.ready()
			if all[0].traits&lengthy != 0 && !a.oneIn(8) { // or it would only ever meet the first of many parts
				a.ready()
				a.sleep(a.moment())
			} else if all[i].traits&leads == 0 && (all[i].traits&lasts == 0 || a.oneIn(3)) {
				a.ready()
				leading.Wait()
				if all[i].role != plan.Work || a.oneIn(2) { // a command needs time to start, like the first
					a.sleep(a.moment())
				}
			}
			errs[i] = all[i].run(a)
		})
	}
	leading.Wait()
	begun := time.Now()
	errs[0] = all[0].run(&act{w, s, interruptible, rand.New(rand.NewPCG(seed, 1)), func() {}, 0})
	if errs[0] == nil {
		w.took[all[0].name] = min(time.Since(begun), s.usual*5/4)
	}
	s.failure = errs[0]
	close(over)
	beside.Wait()
	for i, step := range all {
		if !errors.Is(errs[i], errSkipped) {
			w.allowStandFor(step.name, prepared)
		}
	}
	for i, name := range s.steps { // those beyond all have come from blame
		if excuse.Starves.Of(name) && (i >= len(all) || !errors.Is(errs[i], errSkipped)) {
			w.noteStarved()
		}
	}
	if excuse.Lingers.Of(s.steps...) {
		w.disturbed = time.Now()
	}
	return errs
}

// moment chooses a time within the first step.
func (a *act) moment() time.Duration {
	return time.Duration((0.1 + 0.8*a.rand.Float64()) * float64(a.usual))
}

// sleep waits, but not beyond the end of the first step.
func (a *act) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-a.over:
	case <-a.ctx.Done():
	}
}

func (a *act) isOver() bool {
	select {
	case <-a.over:
		return true
	default:
		return false
	}
}

func (a *act) oneIn(n int) bool { return a.rand.IntN(n) == 0 }

func (a *act) pick(choices ...string) string { return plan.Prefer(a.rand, a.wishes, choices...) }

// await repeats attempt until it succeeds or finds something. If patience ends first, that is a finding of this kind.
func (w *walker) await(ctx context.Context, kind model.Kind, attempt func() error) error {
	limit := w.patienceFor(kind)
	end := time.Now().Add(limit)
	return wait.Backoff(ctx, 20*time.Millisecond, time.Duration(w.Slow)*250*time.Millisecond, func() (bool, error) {
		late, err := time.Now().After(end), attempt()
		if _, found := errors.AsType[*model.Finding](err); found || err == nil {
			return true, err
		}
		if late {
			return true, kind.Found("after %s: %v", limit, err)
		}
		return false, nil
	})
}
