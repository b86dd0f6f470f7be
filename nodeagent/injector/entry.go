package injector

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// stepBudget bounds a step that does not begin anything: a plan, or one attempt to undo a fault.
	stepBudget = 20 * time.Second
	// countBudget bounds the counting of hits. A monitor that hangs must not keep the other faults from being listed.
	countBudget = 2 * time.Second
	// overtime is how long a fault may be begun after its deadline. It must be done before a sentry undoes it.
	overtime = sentry.Grace - time.Second
	// againEvery is the pause between two attempts to undo a fault.
	againEvery = time.Second
)

// phase says how far a fault has come. The values are stored.
type phase string

const (
	beginning phase = "beginning"
	active    phase = "active"
	ended     phase = "ended"
)

// entry is this node's part of one fault.
type entry struct {
	// These are immutable once the entry is in its ledger:
	ledger  *ledger
	log     hclog.Logger
	number  int // unique in the ledger
	id      string
	fault   *api.Fault
	whole   *api.Injection
	arrived time.Duration // when its request did, by fencer.Now
	strikes []*strike     // none on the wire

	// begun is when this agent has begun the fault, by fencer.Now, or 0. It is immutable once there is a state.
	begun time.Duration

	state   atomic.Pointer[api.FaultState] // nil until it has begun or failed; replaced, never modified
	failed  atomic.Pointer[string]         // why it could not be begun, or nil
	endedAt atomic.Int64                   // when this agent has seen it end, by fencer.Now

	// turn, of weight 1, is held during each step. It guards the strikes and the next three fields.
	turn    *semaphore.Weighted
	phase   phase
	counted *api.FaultState    // the latest of the data plane; may be nil
	unwatch context.CancelFunc // nil until watch

	mu     sync.Mutex
	stored record // what its file says; guarded by mu
}

func (l *ledger) newEntry(req *api.BeginFaultRequest, arrived time.Duration) *entry {
	return &entry{
		ledger: l, log: l.in.Host.Log.With("cluster", l.cluster.Name, "fault", req.GetId(), "kind", req.GetFault().GetKind()),
		number: l.nextNumber(), id: req.GetId(), fault: proto.CloneOf(req.GetFault()), whole: proto.CloneOf(req.GetWhole()),
		arrived: arrived, turn: semaphore.NewWeighted(1), phase: beginning,
	}
}

func (e *entry) title() string { return fmt.Sprintf("injected fault %s (%s)", e.id, e.fault.GetKind()) }

func (e *entry) onWire() bool { return injection.PlaceOf(e.fault) == injection.Wire }

func (e *entry) hasEnded() bool {
	state := e.state.Load()
	return state != nil && !state.GetActive()
}

// repeated answers a request that has the ID of this fault.
func (e *entry) repeated(f *api.Fault) (*api.FaultState, error) {
	if !proto.Equal(f, e.fault) {
		return nil, fault.New(fault.Exists, "the ID %s belongs to another fault", e.id)
	}
	if why := e.failed.Load(); why != nil {
		return nil, fault.New(fault.Aborted, "%s", *why)
	}
	return proto.CloneOf(e.state.Load()), nil
}

// plan refuses a fault that cannot be done. It changes nothing.
func (e *entry) plan(ctx context.Context, req *api.BeginFaultRequest) error {
	ctx, cancel := context.WithTimeout(ctx, stepBudget)
	defer cancel()
	l := e.ledger
	switch err := l.refuseFull(); {
	case err != nil:
		return err
	case e.onWire() && req.GetCheckOnly():
		return l.in.beginWire(ctx, l.cluster, req, time.Now().Add(e.left()))
	case e.onWire():
		return nil
	}
	if _, known := kindOf(e.fault); !known {
		return fault.New(fault.Invalid, "node %s cannot inject %s", l.in.Host.Node, e.fault.GetKind())
	}
	for i, name := range e.fault.GetGuests() {
		g, err := l.in.Host.Find(l.cluster.Name, name)
		if err != nil {
			return err
		}
		e.strikes = append(e.strikes, &strike{
			entry: e, index: i, Fault: e.fault, Guest: g, Name: name, Tag: fmt.Sprintf("fault%d", e.number),
		})
	}
	return e.eachStrike(func(s *strike) error { return s.plan(ctx) })
}

// eachStrike calls f for all strikes that are not undone, at once.
func (e *entry) eachStrike(f func(*strike) error) error {
	return each(e.strikes, func(s *strike) error {
		if s.Undone {
			return nil
		}
		if err := f(s); err != nil {
			return fmt.Errorf("%s of guest %s: %w", e.fault.GetKind(), s.Name, guest.MachineFault(err))
		}
		return nil
	})
}

// begin adds the planned entry to its ledger, and begins the fault.
//
// Preconditions: the caller has the cluster's turn.
func (e *entry) begin(ctx context.Context, req *api.BeginFaultRequest) error {
	if !e.turn.TryAcquire(1) {
		panic("a fault is in use before it is in its ledger")
	}
	defer e.turn.Release(1)
	if err := e.store(); err != nil {
		return err
	}
	l := e.ledger
	l.add(e)
	limited, cancel := context.WithTimeout(ctx, min(e.left()+overtime, stepBudget))
	defer cancel()
	var err error
	if e.onWire() {
		e.begun = fencer.Now()
		err = l.in.beginWire(limited, l.cluster, req, time.Now().Add(millis(e.fault.GetForMs())))
	} else {
		err = e.eachStrike(func(s *strike) error { return s.begin(limited) })
		e.begun = fencer.Now()
	}
	if err == nil {
		e.phase = active
		if !e.onWire() && e.fault.GetForMs() == 0 { // its strikes have undone themselves
			e.phase = ended
		}
		err = e.store()
	}
	if err != nil {
		return e.giveUp(context.WithoutCancel(ctx), err)
	}
	e.log.Info("fault injected", "what", injection.Text(e.fault))
	e.publish()
	e.watch()
	return nil
}

// giveUp undoes a fault that could not be begun, and returns the error for the caller. It keeps the entry if a guest
// has noticed something, so that a repeated request does not strike again.
func (e *entry) giveUp(ctx context.Context, cause error) error {
	var struck []string
	for _, s := range e.strikes {
		if s.Hits > 0 {
			struck = append(struck, s.Name)
		}
	}
	if len(struck) > 0 {
		cause = fault.Wrap(fault.Aborted, cause, "the fault has struck only %s", strings.Join(struck, ", "))
	}
	e.phase = active
	e.failed.Store(new(text.OneLine(cause)))
	err := e.undo(ctx)
	if err == nil && len(struck) == 0 {
		e.ledger.forget(e)
	}
	e.watch()
	return errors.Join(cause, err)
}

// watch starts the goroutine that takes an active fault to its end.
//
// Preconditions: the caller has the entry's turn.
func (e *entry) watch() {
	if e.phase == ended {
		return
	}
	var ctx context.Context
	ctx, e.unwatch = context.WithCancel(e.ledger.watching)
	e.ledger.watches.Go(func() {
		kind, _ := kindOf(e.fault)
		if kind.later != nil && wait.For(ctx, e.until(e.start(), e.fault.GetAfterMs())) == nil {
			_ = e.inTurn(ctx, func(ctx context.Context) error { // it fails only with ctx
				e.later(ctx)
				return nil
			})
		}
		if wait.For(ctx, e.until(e.start(), e.fault.GetForMs())) != nil {
			return
		}
		logged := false
		_ = wait.Until(ctx, againEvery, func() (bool, error) { // when ctx ends, the fault is somebody else's concern
			err := e.end(ctx)
			if err != nil && ctx.Err() == nil && !logged {
				logged = true
				e.log.Error("cannot undo a fault; trying again", "error", err)
			}
			return err == nil, nil
		})
	})
}

// inTurn carries out a step, unless the fault has ended.
func (e *entry) inTurn(ctx context.Context, step func(context.Context) error) error {
	if e.hasEnded() {
		return nil
	}
	if err := e.turn.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("wait for the %s: %w", e.title(), context.Cause(ctx))
	}
	defer e.turn.Release(1)
	if e.phase == ended {
		return nil
	}
	return step(ctx)
}

// later does the second part of a fault that has two, if that is due and not done. An error makes the fault fail.
//
// Preconditions: the caller has the entry's turn.
func (e *entry) later(ctx context.Context) {
	if !e.due() {
		return
	}
	limited, cancel := context.WithTimeout(ctx, e.left()+overtime)
	defer cancel()
	defer e.publish()
	if err := e.eachStrike(func(s *strike) error { return s.later(limited) }); err != nil && ctx.Err() == nil {
		e.log.Error("cannot complete a fault", "error", err)
		e.failed.Store(new(text.OneLine(err)))
	}
}

// refresh brings the state up to date, as far as that is possible in a short time.
func (e *entry) refresh(ctx context.Context) {
	if e.overdue() { // the watch is about to do it, and must not be interrupted
		ctx, cancel := context.WithTimeout(ctx, countBudget)
		defer cancel()
		_ = wait.Backoff(ctx, time.Millisecond, 20*time.Millisecond, func() (bool, error) { return e.hasEnded(), nil })
		return
	}
	ctx, cancel := context.WithTimeout(ctx, countBudget)
	defer cancel()
	err := e.inTurn(ctx, func(ctx context.Context) error {
		defer e.publish()
		if e.onWire() {
			return e.readWire(ctx, false)
		}
		return e.eachStrike(func(s *strike) error { return s.count(ctx) })
	})
	if err != nil {
		e.log.Debug("cannot count the hits of a fault", "error", err)
	}
}

// readWire asks the data plane for the hits. It ends the fault if a new data plane has replaced the one with its rule.
func (e *entry) readWire(ctx context.Context, end bool) error {
	state, err := e.ledger.in.readWire(ctx, e.ledger.cluster, e.id, end)
	switch {
	case state != nil:
		e.counted = state
	case err == nil && e.failed.Load() == nil:
		why := []string{"it has ended with the data plane"}
		e.counted = &api.FaultState{
			Hits: e.counted.GetHits(), GuestHits: e.counted.GetGuestHits(), Details: why, Failures: why,
		}
		e.close()
	}
	return err
}

// end undoes the fault, but does not overtake a second part that is due. It is idempotent.
func (e *entry) end(ctx context.Context) error {
	return e.inTurn(ctx, func(ctx context.Context) error {
		e.later(context.WithoutCancel(ctx))
		return e.undo(ctx)
	})
}

// undo is end for a caller who has the entry's turn.
func (e *entry) undo(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stepBudget)
	defer cancel()
	if e.onWire() {
		err = e.readWire(ctx, true)
	} else {
		err = e.eachStrike(func(s *strike) error { return s.inTurn(ctx, s.undo) })
	}
	if err == nil {
		e.close()
		e.log.Info("fault has ended")
	}
	if err := e.store(); err != nil { // the next agent would only undo it again
		e.log.Warn("cannot record the end of a fault", "error", err)
	}
	e.publish()
	return err
}

// close makes all further steps do nothing.
func (e *entry) close() {
	if e.phase = ended; e.unwatch != nil {
		e.unwatch()
	}
}

// publish lets readers see the present state.
//
// Preconditions: the caller has the entry's turn, or nobody else knows the entry.
func (e *entry) publish() {
	state := &api.FaultState{
		Id: e.id, Active: e.phase != ended, Whole: e.whole,
		Hits: e.counted.GetHits(), Details: slices.Clone(e.counted.GetDetails()),
		GuestHits: map[string]uint64{}, Failures: slices.Clone(e.counted.GetFailures()),
	}
	maps.Copy(state.GuestHits, e.counted.GetGuestHits())
	fail := func(why string) {
		state.Details, state.Failures = append(state.Details, "failed: "+why), append(state.Failures, why)
	}
	for _, s := range e.strikes {
		state.Hits, state.GuestHits[s.Name], state.LostWrites = state.Hits+s.Hits, s.Hits, state.LostWrites+s.LostWrites
		for _, d := range s.Details {
			state.Details = append(state.Details, s.Name+": "+d)
		}
		for _, w := range s.Unflushed {
			state.Unflushed = append(state.Unflushed,
				&api.DiskWrite{Guest: s.Name, Disk: w.Disk, OffsetBytes: w.Offset, Bytes: w.Bytes})
		}
		if s.Failure != "" {
			fail(s.Name + ": " + s.Failure)
		}
		if s.Short {
			state.Shortfalls = append(state.Shortfalls, s.Name+": "+s.Failure)
		}
	}
	if why := e.failed.Load(); why != nil {
		fail(*why)
	}
	if e.phase == ended {
		e.endedAt.Store(int64(fencer.Now()))
		defer e.ledger.trim()
	}
	e.state.Store(state)
}

// abandon ends the fault together with its incarnation; see Injector.End. It may call spoilt from several goroutines.
//
// Preconditions: the watch has ended.
func (e *entry) abandon(ctx context.Context, keep []string, spoilt func(guest string, err error)) {
	// Only Read can have the turn, and its steps are bounded.
	err := e.inTurn(context.WithoutCancel(ctx), func(uncancelled context.Context) error {
		defer e.publish()
		defer e.close()
		ctx, cancel := context.WithTimeout(ctx, stepBudget)
		defer cancel()
		if e.onWire() {
			return e.readWire(ctx, true)
		}
		return e.eachStrike(func(s *strike) error {
			if slices.Contains(keep, s.Name) {
				if err := s.inTurn(ctx, s.repair); err != nil {
					spoilt(s.Name, err)
				}
			}
			limited, cancel := context.WithTimeout(uncancelled, stepBudget)
			defer cancel()
			return s.dismiss(limited)
		})
	})
	if err != nil { // rules end with the incarnation, and sentries with their QEMU
		e.log.Warn("cannot end a fault", "error", err)
	}
}

// leave leaves the fault to its sentries, or to the data plane.
func (e *entry) leave(ctx context.Context) {
	_ = e.inTurn(ctx, func(context.Context) error { // otherwise the end of this process has the same effect
		e.close()
		for _, s := range e.strikes {
			if s.sentry != nil {
				s.sentry.Leave()
			}
		}
		return nil
	})
}
