package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/wait"
	"fermata/vmm/uffd"
)

const (
	// roundTick is the interval of the state machine's clock. Pause budgets are rounded down to a
	// multiple of it.
	roundTick = round.MinPauseBudget

	// leaveBudget bounds how long End waits until a round has resumed its guests.
	leaveBudget = 15 * time.Second
)

// errLeaving aborts a round because its cluster or the agent ends.
var errLeaving = errors.New("the agent or the cluster is being shut down")

// Rounds drives the round.Member of one cluster. One goroutine, the owner, owns the state machine.
// Another one, the worker, carries out its actions.
//
// Concurrency: several goroutines may call its exported methods.
type Rounds struct {
	node    *Node
	cluster *guest.Cluster
	inputs  chan func(*round.Member) // functions that the owner runs
	stopped chan struct{}            // closed when the owner has ended
	cancel  context.CancelFunc       // makes the owner end
	worker  *worker
	trickle pages.Trickle

	done, total atomic.Uint64                   // progress of persist, in bytes
	arming      atomic.Pointer[[]pages.Tracker] // while prepare protects memory: whose

	// Only the owner accesses these:
	member  *round.Member
	waiting map[callKey][]chan answer   // calls that wait for their answer
	class   map[round.Epoch]fault.Class // class of a round's first failure
	renewed time.Time                   // see renewWatch
}

var _ guest.Rounds = (*Rounds)(nil)

type callKey struct {
	call  round.Call
	epoch round.Epoch
}

// answer is the result of a call.
type answer struct {
	payload []byte
	err     error
}

// run is the owner: it drives the state machine until ctx ends, then waits for the worker.
func (r *Rounds) run(ctx context.Context) {
	work, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	workDone := make(chan struct{})
	go func() {
		defer close(workDone)
		r.worker.run(work)
	}()
	defer func() {
		stopWork()
		r.drainInputs(workDone)
	}()
	ticker := time.NewTicker(roundTick)
	defer ticker.Stop()
	for {
		r.flush(ctx)
		select {
		case in := <-r.inputs:
			in(r.member)
		case <-ticker.C:
			r.tick()
		case <-ctx.Done():
			return
		}
	}
}

// drainInputs accepts the worker's last events until the worker has ended.
func (r *Rounds) drainInputs(workDone <-chan struct{}) {
	for {
		select {
		case in := <-r.inputs:
			in(r.member)
		case <-workDone:
			return
		}
	}
}

// tick advances the state machine's clock. If that makes the round fail, a time limit was exceeded.
func (r *Rounds) tick() {
	before := r.member.Phase()
	r.member.Tick()
	r.renewWatch()
	switch after := r.member.Phase(); {
	case after == before:
	case after == round.MemberFailing, after == round.MemberFailed:
		r.node.Host.Log.Warn("round has exceeded a time limit", "cluster", r.cluster.Name, "epoch", r.member.Epoch(), "reason", r.member.Reason())
		r.classify(r.member.Epoch(), fault.Deadline)
	}
}

// flush carries out what the state machine demands: first its journal record, then its actions,
// then its replies. Package round requires this order.
func (r *Rounds) flush(ctx context.Context) {
	for r.member.HasReady() {
		ready := r.member.Ready()
		if ready.Journal != nil {
			if err := r.store(ctx, *ready.Journal); err != nil {
				r.node.Host.Log.Error("cannot journal the round", "cluster", r.cluster.Name, "epoch", r.member.Epoch(), "error", err)
				r.member.JournalFailed()
				continue
			}
		}
		r.worker.hand(ready.Actions)
		for _, reply := range ready.Replies {
			r.answer(reply)
		}
	}
}

func (r *Rounds) store(ctx context.Context, j round.Journal) error {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeJournal); err != nil {
		return err
	}
	b, err := json.Marshal(j)
	if err != nil {
		return fmt.Errorf("encode round: %w", err)
	}
	if err := r.node.Host.Journal.PutRound(r.cluster.Name, b); err != nil {
		return err
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterJournal)
}

func (r *Rounds) answer(reply round.Reply) {
	key := callKey{reply.Call, reply.Round.Epoch}
	a := answer{payload: reply.Payload}
	if reply.Result == round.ResultFailed {
		class := r.class[reply.Round.Epoch]
		switch class {
		case fault.None, fault.Unavailable, fault.Busy, fault.Unknown:
			class = fault.Aborted // these classes would make the coordinator repeat the call
		}
		a.err = fault.New(class, "%s", reply.Reason)
	}
	for _, w := range r.waiting[key] {
		w <- a // buffered
	}
	delete(r.waiting, key)
}

// post passes an input to the owner and waits until the owner accepts it or has ended.
func (r *Rounds) post(in func(*round.Member)) {
	_ = r.ask(context.Background(), in)
}

// ask is like post, but also returns when ctx ends. If it returns nil, the owner will run in before
// any later input.
func (r *Rounds) ask(ctx context.Context, in func(*round.Member)) error {
	select {
	case r.inputs <- in:
		return nil
	case <-r.stopped:
		return fault.Wrap(fault.Unavailable, errLeaving, "rounds of cluster %s", r.cluster.Name)
	case <-ctx.Done():
		return fmt.Errorf("rounds of cluster %s are busy: %w", r.cluster.Name, context.Cause(ctx))
	}
}

// Fence tells the state machine the token of a newer coordinator.
func (r *Rounds) Fence(ctx context.Context, t round.Token) error {
	refused := make(chan error, 1)
	if err := r.ask(ctx, func(m *round.Member) { refused <- m.Fence(t) }); err != nil {
		return err
	}
	if err := <-refused; err != nil {
		return roundFault(err)
	}
	return nil
}

// failed logs the failure of a step and reports it to the state machine. It records the error's
// class, so that the coordinator can distinguish a full disk from a slow guest.
func (r *Rounds) failed(e round.Epoch, step round.Step, err error) {
	r.node.Host.Log.Warn("step failed", "cluster", r.cluster.Name, "epoch", e, "step", step, "error", err)
	class := fault.ClassOf(err)
	if class == fault.Internal && r.lostGuest(err) {
		class = fault.Aborted // a guest has died, which is no defect of the agent
	}
	r.post(func(m *round.Member) {
		r.classify(e, class)
		m.StepFailed(e, step, err.Error())
	})
}

// lostGuest reports whether the process of a guest has ended. err may say so a moment before the kernel does.
func (r *Rounds) lostGuest(err error) bool {
	for _, g := range r.cluster.Residents() {
		if g.Machine == nil {
			continue // it had finished before this agent had it
		}
		select {
		case <-g.Machine.Exited():
			return true
		default:
		}
	}
	return errors.Is(err, uffd.ErrGone)
}

// classify records the class of a round's first failure.
func (r *Rounds) classify(e round.Epoch, class fault.Class) {
	if _, ok := r.class[e]; !ok {
		clear(r.class) // older rounds are over
		r.class[e] = class
	}
}

// Progress implements guest.Rounds.
func (r *Rounds) Progress() (done, total uint64) {
	arming := r.arming.Load()
	if arming == nil {
		return r.done.Load(), r.total.Load()
	}
	done = r.done.Load() // of the arrival, so that the progress does not fall back
	total = done
	for _, t := range *arming {
		d, all := t.Progress()
		done, total = done+uint64(d), total+uint64(all)
	}
	return done, total
}

// Call passes a coordinator's request to the state machine and waits for the answer.
func (r *Rounds) Call(ctx context.Context, req round.Request) ([]byte, error) {
	answered := make(chan answer, 1)
	err := r.ask(ctx, func(m *round.Member) {
		if err := m.Step(req); err != nil {
			answered <- answer{err: roundFault(err)}
			return
		}
		r.forsake(m.Epoch())
		key := callKey{req.Call, req.Round.Epoch}
		r.waiting[key] = append(r.waiting[key], answered)
	})
	if err != nil {
		return nil, err
	}
	select {
	case a := <-answered:
		return a.payload, a.err
	case <-r.stopped:
		return nil, fault.Wrap(fault.Unavailable, errLeaving, "%s", req)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// forsake answers calls of rounds older than newest, because the state machine will not reply to
// them any more.
func (r *Rounds) forsake(newest round.Epoch) {
	for key, waits := range r.waiting {
		if key.epoch >= newest {
			continue
		}
		for _, w := range waits {
			w <- answer{err: fault.New(fault.Stale, "round %d has started since", newest)} // buffered
		}
		delete(r.waiting, key)
	}
}

// roundFault adds the class to an error of the state machine.
func roundFault(err error) error {
	class := fault.Invalid
	switch {
	case errors.Is(err, round.ErrFenced), errors.Is(err, round.ErrStaleEpoch):
		class = fault.Stale
	case errors.Is(err, round.ErrBusy):
		class = fault.Busy
	}
	return fault.Wrap(class, err, "round")
}

// End aborts a round in progress, resumes its guests and ends the participation in rounds. It waits
// no longer than leaveBudget.
//
// On error: a guest may still be paused; the worker keeps trying to resume it.
func (r *Rounds) End(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaveBudget)
	defer cancel()
	err := r.awaitRunning(ctx)
	r.worker.settle(ctx)
	r.cancel()
	select {
	case <-r.stopped:
		return err
	case <-ctx.Done():
		return errors.Join(err, fmt.Errorf("rounds of cluster %s did not end in time: %w", r.cluster.Name, ctx.Err()))
	}
}

// awaitRunning aborts the round in progress and waits until its guests have been resumed.
func (r *Rounds) awaitRunning(ctx context.Context) error {
	fail := func(m *round.Member) { m.StepFailed(m.Epoch(), round.StepAbort, errLeaving.Error()) }
	if err := r.ask(ctx, fail); err != nil {
		return err
	}
	err := wait.Until(ctx, roundTick/5, func() (bool, error) {
		stopped, err := query(ctx, r, (*round.Member).Stopped)
		return !stopped, err
	})
	if err != nil {
		return fmt.Errorf("round of cluster %s did not resume its guests in time: %w", r.cluster.Name, err)
	}
	return nil
}
