package batch

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"sync"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/rootless"
	"fermata/internal/softlimit"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// runPrivately leads and concludes an attempt with the job's own daemons.
func (r *runner) runPrivately(ctx context.Context) error {
	softlimit.Lift() // for etcd; the command has its limits by now
	shares := private.ForGuests(r.own.granted()).Each()
	if r.local { // --memory may ask for more than the default
		shares[0].MemoryBytes = private.Room(r.env.Getenv)
	}
	own, err := private.Open(ctx, private.Config{
		Home: r.own.home, Name: r.own.place.Name, Job: r.id, Key: r.request.Key, Origin: r.request.Origin,
		Restarts: r.restarts, Suspended: r.suspended, Shares: shares, Interface: r.own.device, NeedsKVM: r.own.needsKVM,
		Getenv: r.env.Getenv, Notice: r.env.Notice,
	})
	switch {
	case errors.Is(err, private.ErrDeposed): // the notes are those of its successor
		return err
	case err != nil && ctx.Err() != nil:
		return r.conclude(ctx, attempt.Result{Outcome: attempt.Paused, Interrupted: true}, nil)
	case err != nil:
		return r.conclude(ctx, attempt.Result{}, r.countFailure(err))
	}
	if err := r.recallGiven(own); err != nil { // before a restart makes it look as if the command went on
		return errors.Join(err, own.Stop(ctx, false), own.Leave(ctx))
	}
	r.own.place.Name = filepath.Base(own.Dir())
	r.env.Notice("this job runs its own coordinator and agents, and keeps its checkpoints in %s", text.Shown(own.Dir()))
	r.nameLacks()
	result, err := r.leadOwn(ctx, own)
	saved, over := own.HasSaved(ctx), err == nil && r.isOver(result)
	if err := own.Stop(ctx, over); err != nil {
		return err
	}
	leave := func() {
		if err := own.Leave(ctx); err != nil {
			r.env.Notice("%v", err)
		}
	}
	if over { // first the notes, because a job that is killed during the long removal must not run its command again
		defer leave()
	} else {
		leave()
		result, err = r.judgeOwn(result, err, saved)
	}
	return r.conclude(ctx, result, err)
}

// nameLacks says once what this node withholds from the job.
func (r *runner) nameLacks() {
	if r.requeued {
		return
	}
	if !rootless.CapturesLive() {
		r.env.Notice("the guests will stand still while checkpoints read their memory; " +
			"fermata doctor says what would shorten that")
	}
	for _, limit := range softlimit.Hard() {
		r.env.Notice("a hard limit may end the guests, or make checkpoints fail: %s", limit)
	}
}

func (r *runner) leadOwn(ctx context.Context, own *private.Site) (attempt.Result, error) {
	held, err := hold(own.Jobs, r.id)
	if held.site = own; err != nil {
		return attempt.Result{}, err
	}
	serving, stop := own.WhileServing(ctx)
	var noting sync.WaitGroup
	defer noting.Wait()
	defer stop()
	saved := place{Home: []byte(r.own.home), Name: r.own.place.Name, Saved: true}
	noting.Go(func() { // at once, because the attempt may be killed
		if wait.Until(serving, time.Second, func() (bool, error) { return own.HasSaved(serving), nil }) == nil {
			_ = jobstate.Save(r.notes, privateNote, saved) // the end of the attempt tries again
		}
	})
	result, err := r.lead(serving, held)
	if serving.Err() != nil && (err != nil || result.Outcome != attempt.Finished) {
		err = context.Cause(serving)
	}
	return result, err
}

// judgeOwn has a job requeued whose own daemons have failed it, unless that is futile.
func (r *runner) judgeOwn(result attempt.Result, err error, saved bool) (attempt.Result, error) {
	paused := err == nil && result.Outcome == attempt.Paused
	if paused && r.nodeFailed.Load() && !r.terminated.Load() {
		result.Interrupted = false // the batch system knows nothing of it
	}
	if saved {
		r.notePlace(true)
		r.forgetNote(failuresNote)
		if fault.ClassOf(err) == fault.Unavailable {
			r.env.Notice("%v", err)
			return attempt.Result{Outcome: attempt.Paused}, nil
		}
		return result, err
	}
	neverRan := len(r.streams) == 0 && !result.Cramped
	if err != nil || paused && !result.Interrupted && (neverRan || r.nodeFailed.Load()) {
		err = r.countFailure(err)
	}
	return result, err
}

const (
	failuresNote = "failures.json" // the attempts since the last checkpoint that the job's daemons have failed
	maxFailures  = 5
)

// countFailure is for an attempt that has saved nothing. It returns err, unless that would have the job requeued once
// too often.
func (r *runner) countFailure(err error) error {
	if r.requeue == nil || err != nil && (!r.requeued || fault.ClassOf(err) != fault.Unavailable) {
		return err
	}
	n, _ := jobstate.Load[int](r.notes, failuresNote) // the first has none
	if n++; jobstate.Save(r.notes, failuresNote, n%maxFailures) != nil {
		n = r.restarts%maxFailures + 1 // an outage of the file system may pass
	}
	if n < maxFailures {
		return err
	}
	return fault.WithHint(
		fault.New(fault.Aborted, "the job is not requeued again, because its daemons keep failing: %v",
			cmp.Or(err, errors.New("see above"))), "its checkpoints are kept; to continue, "+r.howToContinue())
}
