package rounds

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/sharing"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/timeline"
	"fermata/protocol/wait"
)

// run drives one round. All fields but inbox belong to the goroutine of loop.
type run struct {
	d    *Driver
	lead *round.Lead
	job  Job
	log  hclog.Logger

	digested sync.Once // guards digest
	digest   []byte    // of the members

	shared  sharing.Check // of the images so far; any goroutine may use it
	nodes   map[round.NodeID]deploy.Node
	inbox   chan func()    // functions to be executed by the owner
	calls   sync.WaitGroup // goroutines of calls and decisions
	begun   time.Time
	stepped time.Time // when the current step began
	instant time.Time // when the members should begin their cut; set before the first call that reads it

	forward       context.Context // for calls that advance the round
	cancelForward context.CancelFunc

	toPrepare map[round.NodeID]uint64 // bytes, of the nodes that have reported progress while they prepared
	ready     []func(context.Context) // each repeats the Prepare of a node that has answered it
	reminded  int                     // how often they were called

	deciding bool                       // a decision is in progress
	toDecide []round.Outcome            // decisions that wait for the current one
	heard    map[round.NodeID]time.Time // when each node last reported persisting
	waiting  map[round.NodeID]bool      // nodes that wait for their turn to write
	resumed  time.Time                  // when the last node's guests ran again
	images   map[round.NodeID]*api.NodeImage
	last     map[round.NodeID]error      // the last error of each node
	done     map[round.NodeID]round.Call // the last call that each node has answered
	refused  map[round.NodeID]time.Time  // since when each unreachable node cannot be reached
	waited   time.Time                   // when the operator was last told which nodes the round is waiting for
	result   round.LeadResult            // what is known of the outcome
	cause    error                       // why the round aborted; has the class
}

func (d *Driver) newRun(lead *round.Lead, job Job) *run {
	r := &run{
		d: d, lead: lead, job: job,
		log:     d.cfg.Logger.With("cluster", job.Round.Cluster, "epoch", uint64(job.Round.Epoch)),
		nodes:   make(map[round.NodeID]deploy.Node, len(job.Members)),
		inbox:   make(chan func()),
		begun:   time.Now(),
		heard:   make(map[round.NodeID]time.Time),
		waiting: make(map[round.NodeID]bool),
		images:  make(map[round.NodeID]*api.NodeImage),
		last:    make(map[round.NodeID]error),
		done:    make(map[round.NodeID]round.Call),
		refused: make(map[round.NodeID]time.Time),
		result:  round.LeadResult{Reason: round.ErrFenced.Error()}, // unless the Lead returns another one

		toPrepare: make(map[round.NodeID]uint64),
	}
	for _, n := range job.Members {
		r.nodes[round.NodeID(n.Name)] = n
	}
	return r
}

// loop drives the Lead until it is over.
func (r *run) loop(ctx, asked context.Context) {
	over := make(chan struct{})
	ctx = timeline.Into(ctx, timeline.From(asked))
	work, cancelWork := context.WithCancel(ctx)
	r.forward, r.cancelForward = context.WithCancel(work)
	defer func() {
		close(over)
		cancelWork()
		r.calls.Wait()
	}()
	post := func(f func()) {
		select {
		case r.inbox <- f:
		case <-over:
		}
	}
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	ended, cancelled := ctx.Done(), asked.Done()
	r.stepped = r.begun
	for {
		r.perform(work, post)
		if r.lead.Over() && !r.lead.HasReady() {
			return
		}
		select {
		case f := <-r.inbox:
			f()
		case <-ticker.C:
			r.lead.Tick()
			r.watchMembers()
			r.watchPersist()
			r.remindReady()
		case <-cancelled:
			cancelled = nil
			r.giveUp(fault.Wrap(fault.Aborted, context.Cause(asked), "cancelled"))
		case <-ended:
			ended = nil
			r.lead.Fenced()
		}
	}
}

// perform executes what the Lead requests, in the order that package round demands.
func (r *run) perform(ctx context.Context, post func(func())) {
	for r.lead.HasReady() {
		ready := r.lead.Ready()
		var failed error // error injected by a test
		if ready.Persist != nil {
			if phase := ready.Persist.Phase; phase != round.PhaseOver {
				timeline.From(ctx).Begin(phase.String())
			}
			failed = failpoint.Inject(ctx, reached(*ready.Persist))
			if !r.store(ctx, *ready.Persist) {
				r.lead.Fenced()
				if ready.Done != nil && ready.Persist.Recorded {
					r.result = *ready.Done // final, because the repository has recorded it
				}
				continue
			}
			r.enter(*ready.Persist)
			failed = errors.Join(failed, failpoint.Inject(ctx, stored(*ready.Persist)))
		}
		if ready.Decide != round.OutcomeNone {
			r.toDecide = append(r.toDecide, ready.Decide)
			r.decideNext(ctx, post)
		}
		for _, req := range ready.Send {
			r.call(ctx, req, post)
		}
		for _, e := range ready.Events {
			r.report(e)
		}
		if ready.Done != nil {
			r.result = *ready.Done
			r.log.Log(r.usual(), "round decided", "outcome", ready.Done.Outcome, "reason", ready.Done.Reason,
				"elapsed", time.Since(r.begun))
		}
		if failed != nil {
			r.giveUp(failed)
		}
	}
}

// usual returns the level at which the steps are logged. There may be ten transient rounds a second.
func (r *run) usual() hclog.Level {
	if r.job.Transient != nil {
		return hclog.Debug
	}
	return hclog.Info
}

// reached returns the failpoint of a round that is about to store rec.
func reached(rec round.Record) failpoint.Point {
	switch {
	case rec.Phase == round.PhaseCut:
		return failpoint.CoordinatorAfterPrepare
	case rec.Phase == round.PhasePersist:
		return failpoint.CoordinatorAfterCut
	case rec.Phase == round.PhaseCommit:
		return failpoint.CoordinatorAfterPersist
	case rec.Outcome == round.Aborted && rec.Phase == round.PhaseFinish && !rec.Recorded:
		return failpoint.CoordinatorBeforeAbort
	default:
		return failpoint.None
	}
}

// stored returns the failpoint of a round that has stored rec.
func stored(rec round.Record) failpoint.Point {
	if rec.Outcome == round.Aborted && rec.Phase == round.PhaseFinish && !rec.Recorded {
		return failpoint.CoordinatorAfterAbort
	}
	return failpoint.CoordinatorAfterStore
}

// store makes rec durable, retrying while this coordinator leads. It returns false when the
// coordinator no longer does. The wait is bounded, because ctx ends with the lease.
func (r *run) store(ctx context.Context, rec round.Record) bool {
	stored := wait.Until(ctx, tick, func() (bool, error) {
		err := failpoint.Inject(ctx, failpoint.CoordinatorBeforeStore)
		if err != nil {
			// behave as if the store could not be reached
		} else if rec.Phase == round.PhaseOver {
			err = r.job.Store.EndRound(ctx, rec)
		} else {
			err = r.job.Store.PutRound(ctx, rec)
		}
		switch {
		case err == nil:
			return true, nil
		case ctx.Err() != nil || fault.ClassOf(err) == fault.Stale:
			return false, err
		}
		r.log.Warn("cannot store the record of the round, retrying", "phase", rec.Phase, "error", err)
		return false, nil
	})
	return stored == nil
}

// enter notes that a phase has begun.
func (r *run) enter(rec round.Record) {
	now := time.Now()
	if rec.Phase == round.PhaseCut {
		r.instant = now.Add(cutLead(len(r.nodes), r.job.Options))
	}
	if rec.Phase == round.PhasePersist {
		for id := range r.nodes {
			r.heard[id] = now
		}
	}
	if r.cause == nil && (rec.Phase == round.PhaseAbort || rec.Outcome == round.Aborted) {
		r.cause = r.timeUp(rec.Reason)
	}
	if rec.Phase >= round.PhaseCommit {
		// Calls of earlier phases are no longer needed.
		r.cancelForward()
	}
	r.log.Debug("phase begun", "phase", rec.Phase, "elapsed", now.Sub(r.begun))
}

// timeUp returns the cause of an abort that no answer caused: the budget of the Lead ran
// out, or its predecessor was lost. The last errors of the nodes explain why they did not
// answer.
func (r *run) timeUp(reason string) error {
	var errs []error
	for _, n := range r.job.Members {
		if err := r.last[round.NodeID(n.Name)]; err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) == 0 {
		return fault.New(fault.Deadline, "%s", reason)
	}
	return fault.New(fault.Deadline, "%s: %w", reason, errors.Join(errs...))
}

// giveUp cancels the round because of err.
func (r *run) giveUp(err error) {
	r.noteCause(func() { r.lead.Cancel(err.Error()) }, err)
}

// noteCause runs an input of the Lead and keeps err as the cause if the input made the Lead
// abort.
func (r *run) noteCause(input func(), err error) {
	before := r.lead.Phase()
	input()
	if before < round.PhaseCommit && r.lead.Phase() >= round.PhaseAbort {
		r.cause = err
	}
}

// watchPersist gives up the round if a node has made no progress for too long.
func (r *run) watchPersist() {
	if r.lead.Phase() != round.PhasePersist {
		return
	}
	for id, last := range r.heard {
		if r.waiting[id] {
			continue
		}
		if silence := time.Since(last); silence > r.d.cfg.Persist && r.images[id] == nil {
			r.giveUp(fault.New(fault.Deadline, "%s: %s: no progress for %s", id, round.StepPersist, silence.Round(time.Millisecond)))
			return
		}
	}
}

// callOf returns the call for whose answers a phase waits. It returns false for phases in
// which no member can be given up.
func callOf(p round.Phase) (round.Call, bool) {
	switch p {
	case round.PhasePrepare:
		return round.CallPrepare, true
	case round.PhaseCut:
		return round.CallCut, true
	case round.PhasePersist:
		return round.CallPersist, true
	case round.PhaseFinish:
		return round.CallFinish, true
	default:
		return round.CallNone, false
	}
}

// watchMembers gives up the round if a node is lost, and tells the operator which nodes the
// round is waiting for.
func (r *run) watchMembers() {
	call, waits := callOf(r.lead.Phase())
	if !waits {
		return
	}
	tell := time.Since(r.stepped) > waitingEvery && time.Since(r.waited) > waitingEvery
	for _, n := range r.job.Members {
		id := round.NodeID(n.Name)
		if r.done[id] == call {
			continue
		}
		since, refuses := r.refused[id]
		err := r.lost(id)
		switch {
		case err == nil:
		case call == round.CallFinish: // the node learns the outcome from its next round
			r.done[id] = call
			r.answer(round.Request{Call: call, Round: r.job.Round, To: id}, fault.New(fault.Aborted, "cannot report the outcome: %w", err))
			continue
		default:
			r.giveUp(fault.Wrap(fault.Unavailable, err, "%s", stepOf(call)))
			return
		}
		if tell && call != round.CallPersist { // nodes report the progress of this call themselves
			r.waited = time.Now()
			text := fmt.Sprintf("waiting for an answer for %s", time.Since(r.stepped).Round(time.Second))
			if refuses {
				text = fmt.Sprintf("unreachable for %s: %s", time.Since(since).Round(time.Second), r.last[id])
			}
			r.job.Progress(&api.Event{Step: stepOf(call), Node: n.Name, Text: text})
		}
	}
}

// lost returns the reason why a node is believed dead, or nil.
func (r *run) lost(id round.NodeID) error {
	if r.job.Lost != nil {
		if err := r.job.Lost(string(id)); err != nil {
			return err
		}
	}
	if since, refuses := r.refused[id]; refuses && time.Since(since) > nodeconn.ReachBudget {
		return fmt.Errorf("unreachable for %s: %w", nodeconn.ReachBudget, r.last[id])
	}
	return nil
}

// noteReached records since when a node has been unreachable.
func (r *run) noteReached(id round.NodeID, err error) {
	if fault.ClassOf(err) != fault.Unavailable {
		delete(r.refused, id)
	} else if _, already := r.refused[id]; !already {
		r.refused[id] = time.Now()
	}
}

// report turns an event of the Lead into a progress event and a log line.
func (r *run) report(e round.Event) {
	p := &api.Event{Step: string(e.Step), Node: string(e.Node), Text: e.Text}
	switch {
	case !e.Ended && e.Node == "":
		r.stepped = time.Now()
	case e.Ended && e.Node != "":
		p.Text = "done"
		r.log.Log(r.usual(), "step done", "step", e.Step, "node", e.Node, "elapsed", time.Since(r.stepped))
	case e.Ended:
		r.log.Log(r.usual(), "step done everywhere", "step", e.Step, "elapsed", time.Since(r.stepped))
		return
	}
	r.job.Progress(p)
}

// decideNext starts the next decision unless one is in progress.
func (r *run) decideNext(ctx context.Context, post func(func())) {
	if r.deciding || len(r.toDecide) == 0 {
		return
	}
	want := r.toDecide[0]
	r.toDecide = r.toDecide[1:]
	r.deciding = true
	evidence := Evidence{Images: r.imagesInOrder(), Resumed: r.resumed}
	reason := "unknown"
	if r.cause != nil {
		reason = r.cause.Error()
	}
	r.d.decisions.Go(func() {
		d := r.decide(ctx, want, evidence, reason)
		post(func() {
			r.decided(d)
			r.decideNext(ctx, post)
		})
	})
}

// decision is the result of a decision.
type decision struct {
	got     round.Outcome // none: unknown
	cause   error         // why it is not a commit, or why it is unknown
	refused bool          // the commit was not recorded and will not be
}

// decide asks the repository for an outcome. If it is unknown whether a commit was
// recorded, decide then requests an abort, because the answer contains the recorded
// outcome.
func (r *run) decide(ctx context.Context, want round.Outcome, e Evidence, reason string) decision {
	var commitErr error
	if want == round.Committed {
		got, err := r.commit(ctx, e)
		if err == nil {
			return decision{got: got}
		}
		commitErr = fmt.Errorf("%s: %w", round.StepCommit, err)
		if !errors.Is(err, ErrUnheard) {
			return decision{cause: commitErr, refused: true}
		}
		reason = commitErr.Error()
	}
	err := failpoint.Inject(ctx, failpoint.CoordinatorBeforeAbort)
	got := round.OutcomeNone
	if err == nil {
		got, err = r.job.Outcome.Abort(ctx, reason)
	}
	if err == nil {
		err = failpoint.Inject(ctx, failpoint.CoordinatorAfterAbort)
	}
	if err == nil {
		return decision{got: got, cause: commitErr}
	}
	_ = wait.For(ctx, decidePause) // the Lead asks again at its next tick; give the repository more time
	return decision{cause: errors.Join(commitErr, fmt.Errorf("%s: %w", round.StepAbort, err))}
}

// commit requests a commit, and repeats the request if the reason of a refusal may pass.
func (r *run) commit(ctx context.Context, e Evidence) (got round.Outcome, err error) {
	begun := time.Now()
	_ = wait.Until(ctx, decidePause, func() (bool, error) { // if ctx ends, err is the last refusal
		if err != nil {
			r.log.Warn("commit refused, retrying", "error", err)
		}
		got, err = r.commitOnce(ctx, e)
		return err == nil || errors.Is(err, ErrUnheard) || !mayPass(err) || time.Since(begun) > commitPatience, nil
	})
	return got, err
}

func (r *run) commitOnce(ctx context.Context, e Evidence) (round.Outcome, error) {
	err := failpoint.Inject(ctx, failpoint.CoordinatorBeforeCommit)
	got := round.OutcomeNone
	if err == nil {
		got, err = r.job.Outcome.Commit(ctx, e)
	}
	if failErr := failpoint.Inject(ctx, failpoint.CoordinatorAfterCommit); err == nil && failErr != nil {
		return round.OutcomeNone, fmt.Errorf("%w: %w", ErrUnheard, failErr)
	}
	return got, err
}

// mayPass reports whether the cause of an error may soon disappear by itself. Errors
// without a class count, because a file system returns them during a failover.
func mayPass(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Unavailable, fault.Unknown, fault.Busy, fault.Internal:
		return !errors.Is(err, unix.EROFS)
	default:
		return false
	}
}

func (r *run) decided(d decision) {
	r.deciding = false
	if r.cause == nil {
		r.cause = d.cause
	}
	switch {
	case d.got != round.OutcomeNone:
		r.lead.Decided(d.got)
	case d.refused:
		if r.job.Transient == nil { // a transient round is refused after each drain, and is then repeated
			r.log.Warn("the repository refused the commit", "error", d.cause)
		}
		r.lead.DecideRefused(d.cause.Error())
	default:
		r.log.Warn("cannot record the outcome", "error", d.cause)
		r.lead.DecideFailed(d.cause.Error())
	}
}

func (r *run) imagesInOrder() []*api.NodeImage {
	var images []*api.NodeImage
	for _, n := range r.job.Members {
		if image := r.images[round.NodeID(n.Name)]; image != nil {
			images = append(images, image)
		}
	}
	return images
}

// failure returns the error of a round that did not commit.
func (r *run) failure() error {
	switch {
	case r.result.Outcome == round.OutcomeNone:
		const said = "round %s: it is not known yet whether the checkpoint was taken: %s; the guests keep running, and the coordinator finds out when the repository answers"
		if r.cause != nil {
			return fault.Wrap(fault.Unknown, r.cause, said, r.job.Round, r.result.Reason)
		}
		return fault.New(fault.Unknown, said, r.job.Round, r.result.Reason)
	case r.cause != nil:
		return fmt.Errorf("round %s aborted: %w", r.job.Round, r.cause)
	}
	return fault.New(fault.Aborted, "round %s aborted: %s", r.job.Round, r.result.Reason)
}

// answer passes the result of a call to the Lead.
func (r *run) answer(req round.Request, err error) {
	reply := round.Reply{Call: req.Call, Round: req.Round, From: req.To, Result: round.ResultDone}
	if err != nil {
		err = inStep(req.Call, err)
		reply.Result, reply.Reason = resultOf(err), err.Error()
		r.log.Debug("call ended", "node", req.To, "step", stepOf(req.Call), "result", reply.Result, "error", err)
		err = fmt.Errorf("node %s: %w", req.To, err)
		r.last[req.To] = err
	}
	r.noteReached(req.To, err)
	if err == nil {
		r.done[req.To] = req.Call
	}
	before := r.lead.Phase()
	r.noteCause(func() {
		if stepErr := r.lead.Step(reply); stepErr != nil {
			r.log.Error("received an answer that belongs to another round", "error", stepErr)
		}
	}, err)
	if before == round.PhaseCut && r.lead.Phase() == round.PhasePersist {
		r.resumed = time.Now()
	}
}

// resultOf translates the class of an error into a result for the Lead.
func resultOf(err error) round.Result {
	switch fault.ClassOf(err) {
	case fault.Unknown, fault.Unavailable, fault.Busy:
		return round.ResultUnanswered
	default:
		return round.ResultFailed
	}
}
