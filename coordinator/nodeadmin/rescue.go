package nodeadmin

import (
	"context"
	"errors"
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/internal/pace"
	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// rescue takes one cluster of an evacuation down the ladder of checkpoints.
type rescue struct {
	evacuation
	ladder *life.Ladder

	due    time.Time // of the next try
	warned bool
}

// outlook returns what is known about the time for saving the cluster.
func (r *rescue) outlook(ctx context.Context, c store.Cluster) life.Outlook {
	obstacle := r.Operations.TierObstacle(ctx, c)
	left := time.Until(r.ladder.Deadline(time.Now()))
	o := life.Outlook{Left: left, Stable: r.cost, Tiers: obstacle == nil, Tier: c.Tier.Cost}
	o = o.Expecting(r.Operations.InBackground(c.Name))
	if o.Tiers {
		r.warn(c, min(o.Stable, o.Tier), "even the tiers are too slow")
	} else {
		r.warn(c, o.Stable, "no tier can take it: "+text.OneLine(obstacle))
	}
	return o
}

// try parks the cluster with the next checkpoint. After a failure, it reports whether another follows. Its caller has
// the ladder's turn.
func (r *rescue) try(ctx context.Context, c store.Cluster, o life.Outlook) (_ *api.Checkpoint, again bool, _ error) {
	rung := r.ladder.Next(o)
	if rung.Transient {
		r.say("the repository may be too slow for cluster %s, so the tiers take it", c.Name)
	}
	t := &attempt{rescue: r, cluster: c, rung: rung, outlook: o, meter: pace.New(time.Now()), late: make(chan struct{})}
	taken, err := t.run(ctx)
	if err == nil || taken != nil || ctx.Err() != nil || errors.Is(err, store.ErrNotFound) {
		return taken, false, err
	}
	pause, again := r.ladder.Failed(rung, err, time.Until(r.deadline))
	if again && fault.ClassOf(err) != fault.Busy {
		r.say("trying again: %s", text.OneLine(err))
	}
	r.due = time.Now().Add(pause)
	return nil, again, err
}

// warn says once that a checkpoint of some cost may come too late.
func (r *rescue) warn(c store.Cluster, cost time.Duration, cause string) {
	if left := time.Until(r.deadline); cost > left && !r.warned {
		r.warned = true
		r.say("%scluster %s may not be saved in time: that may take %s, and %s are left; %s", api.WorkAtRisk,
			c.Name, cost.Round(100*time.Millisecond), left.Round(100*time.Millisecond), cause)
	}
}

// attempt is one checkpoint of a rescue. If it is being stored when the time is over, the guests run again and it goes
// on without the drain: the node may stay a little longer than it has said, or may have stored its part already.
type attempt struct {
	*rescue
	cluster store.Cluster
	rung    life.Rung
	outlook life.Outlook // at its beginning
	meter   *pace.Meter
	asked   time.Time // whether the tiers can take over; only for watch

	mu   sync.Mutex    // orders progress and the closing of late, after which the drain takes no more events
	late chan struct{} // closed when the attempt goes on without the drain
}

func (t *attempt) run(ctx context.Context) (*api.Checkpoint, error) {
	own, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, func() {
		if time.Now().Before(t.deadline) || !t.meter.Storing() {
			cancel(context.Cause(ctx))
		}
	})()
	var taken *api.Checkpoint
	var err error
	ended := make(chan struct{})
	begun := t.Term.Go(func() {
		defer close(ended)
		defer cancel(nil)
		defer context.AfterFunc(t.Term.Context(), func() { cancel(term.ErrDeposed) })()
		taken, err = t.Operations.Park(own, operation.Parking{
			Cluster: t.cluster.Name, Node: t.node, Needed: t.needsNode, Watch: t.watch,
			Transient: t.rung.Transient, Ordinary: t.rung.Ordinary,
		}, t.note)
	})
	if !begun {
		cancel(nil)
		return nil, term.ErrDeposed
	}
	select {
	case <-ended:
		if !t.isLate() {
			return taken, err
		}
	case <-t.late:
	}
	return nil, fault.New(fault.Deadline, "its time is over, so its guests run again; "+
		"its checkpoint may go on, and `fermata checkpoints list %s` shows whether it succeeds", t.cluster.Name)
}

func (t *attempt) isLate() bool {
	select {
	case <-t.late:
		return true
	default:
		return false
	}
}

// note passes progress on, and warns if a node turns out to be too slow.
func (t *attempt) note(e *api.Event) {
	t.meter.Note(e, time.Now())
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isLate() {
		return
	}
	t.progress(e)
	if node, rest := t.meter.Slowest(time.Now()); node != "" {
		t.warn(t.cluster, rest, "node "+node+" stores too slowly")
	}
}

// commitTime is how long a checkpoint that is stored may exceed the deadline, and still stop its cluster.
const commitTime = 3 * time.Second

// watch is an operation.Watch.
func (t *attempt) watch() (letRun bool, _ error) {
	switch left := time.Until(t.deadline); {
	case left > 0 && t.isOvertaken():
		return false, life.ErrOvertaken
	case left > 0, left > -commitTime && t.meter.Stored():
		return false, nil
	case !t.meter.Storing():
		return false, errors.New("its time is over")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isLate() {
		close(t.late)
	}
	return true, nil
}

// askTiers limits the question whether the tiers can still take over, during which the deadline is not watched. It is
// also the pause before the question is repeated.
const askTiers = time.Second

// isOvertaken reports whether the attempt is given up for the tiers. Another node may have begun to leave since it
// began. That node may have less time, and may have been the only partner.
func (t *attempt) isOvertaken() bool {
	now := time.Now()
	f, left := t.meter.Flight(t.cost, now), t.ladder.Deadline(now).Sub(now)
	began := t.outlook
	began.Left = f.Elapsed + left
	if !t.ladder.Overtakes(t.rung, began, left, f) || now.Sub(t.asked) < askTiers {
		return false
	}
	ctx, cancel := context.WithTimeout(t.Term.Context(), askTiers)
	defer cancel()
	obstacle := t.Operations.TierObstacle(ctx, t.cluster)
	t.asked = time.Now()
	return !errors.Is(obstacle, tiers.ErrNoPartner)
}
