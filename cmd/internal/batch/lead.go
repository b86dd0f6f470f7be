package batch

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/nodeagent/admission"
	"fermata/protocol/fault"
)

// leadership is the right to run the cluster of a job.
type leadership struct {
	jobs admission.Dir
	job  admission.Job
	lock admission.Lock
	site *private.Site // nil: the nodes have an installation
}

const oneAtATime = "a job can run only one cluster at a time"

func hold(jobs admission.Dir, id string) (leadership, error) {
	job, err := jobs.Find(id)
	if err != nil {
		return leadership{}, fault.WithHint(err, notAdmitted)
	}
	lock, err := job.Lead()
	return leadership{jobs: jobs, job: job, lock: lock}, fault.WithHint(err, oneAtATime)
}

// began is called when the guests run.
func (r *runner) began(restarted bool) error {
	if r.script.Abandon && !restarted {
		return fault.New(fault.NotFound,
			"no job with the key %s has left a checkpoint, so there is nothing to deliver", r.key)
	}
	check := r.mayBoot
	if restarted {
		check = r.mayContinue
	}
	if err := check(); err != nil {
		return err
	}
	r.takeNotes(restarted)
	r.forgetNote(crampedNote)
	r.recallGap(restarted)
	if r.containers != nil {
		if err := r.noteContainers(r.containers, restarted); err != nil {
			return err
		}
	}
	r.openStreams(r.notes, "")
	return nil
}

// mayBoot refuses guests that have booted, if that gives up the work of an earlier job.
func (r *runner) mayBoot() error { return cmp.Or(r.missCheckpoints(), r.spareCopy()) }

// lead anchors a new attempt on all nodes, and leads it.
func (r *runner) lead(ctx context.Context, held leadership) (attempt.Result, error) {
	notices, flush := r.to.err.Queued() // an attempt that waited for a reader would miss its time limit
	defer flush()
	defer r.env.RedirectNotices(notices)()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	warnings := make(chan attempt.Warning, 1)
	warn := func(w attempt.Warning) {
		select {
		case warnings <- w:
		case <-ctx.Done():
		}
	}
	taken := []os.Signal{syscall.SIGUSR1, syscall.SIGCONT}
	if !signal.Ignored(syscall.SIGHUP) { // its terminal has gone
		taken = append(taken, syscall.SIGHUP)
	}
	signals := r.env.TakeSignals(taken...)
	go func() { // it ends with the process
		for s := range signals {
			if s == syscall.SIGTERM {
				r.terminated.Store(true)
			}
			if w := warningOf(s); w == attempt.Walltime && r.atWalltime == atIgnore {
				r.script.Stdin.Signalled()
			} else if w != attempt.Continued {
				r.script.Stdin.Doubt()
				r.to.beginHurry() // the job may be waiting for its reader
			}
			if s == os.Interrupt && r.local {
				r.env.Notice("interrupted: the job is being saved")
			}
			warn(warningOf(s))
		}
	}()
	a, err := r.launchAnchors(held, warn)
	if err != nil {
		return attempt.Result{}, err
	}
	defer func() {
		cancel()
		_ = held.lock.Close() // first, because this node's anchor waits for that
		a.dismiss(context.WithoutCancel(ctx))
	}()
	if ready, err := r.awaitNodes(ctx, a, held, warnings); !ready {
		return attempt.Result{Outcome: attempt.Paused, Interrupted: true}, err // a successor would fare no better
	}
	if held.site != nil {
		go func() { // it ends with ctx
			if node := held.site.AwaitLoss(ctx, r.patience); node != "" {
				r.env.Notice("the job's agent on %s has been silent for %s", node, r.patience)
				r.nodeFailed.Store(true)
				warn(attempt.Lost)
			}
		}()
	}
	target := remote.JobTarget(held.job)
	began := func(restarted bool) error {
		if restarted {
			r.script.Resumed = time.Now()
			r.compareSpec(ctx, target)
		}
		err := r.began(restarted)
		if err == nil && !restarted && held.site != nil {
			r.noteGiven(ctx, held.site)
		}
		return err
	}
	cfg := attempt.Config{
		Dial:    func(ctx context.Context) (attempt.Conn, error) { return remote.Dial(ctx, target) },
		Request: &r.request, End: r.end, Warnings: warnings,
		Margin: r.margin, Stay: r.atWalltime == atIgnore, Patience: r.patience, Poll: 2 * time.Second,
		Requeued: r.requeued, Began: began, Missed: r.noteGap, Recall: r.recallProgress, Note: r.noteProgress,
		Console: consoles{r}, RawConsole: r.rawConsole, Notice: r.env.Notice,
		Hurry: r.to.beginHurry,
	}
	if r.script.Command != nil {
		r.configureScript(&cfg, target, held.site)
	}
	defer r.guardCache(ctx)()
	defer r.noteGapAgain()
	return attempt.Run(ctx, cfg)
}

// awaitNodes reports whether the job's nodes are ready in time.
func (r *runner) awaitNodes(
	ctx context.Context, a *anchors, held leadership, warnings <-chan attempt.Warning,
) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, max(r.patience, time.Minute))
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	ready := make(chan error, 1)
	waiting.Go(func() {
		if held.site != nil {
			ready <- held.site.AwaitAgents(ctx)
		} else {
			ready <- r.awaitAnchors(ctx, a, held.lock)
		}
	})
	for {
		select {
		case err := <-ready:
			if errors.Is(err, context.DeadlineExceeded) {
				r.env.Notice("the job has not started its process on each of its %d nodes in time", r.request.Nodes)
				return false, nil
			}
			return err == nil, err
		case w := <-warnings:
			if w == attempt.Lost {
				return false, fault.New(fault.Unavailable, "cannot start a process on each node of the job")
			}
			if w != attempt.Continued {
				return false, nil
			}
		}
	}
}

// awaitAnchors returns when the job has anchors on all its nodes. Not every launcher passes the anchors' output on:
// pbs_mom writes it to the job's file. The anchor of this node then suffices, because the job's certificate needs only
// that one, and the coordinator waits for the others.
func (r *runner) awaitAnchors(ctx context.Context, a *anchors, lead admission.Lock) error {
	var look <-chan time.Time
	if !r.passesInput {
		look = time.Tick(50 * time.Millisecond)
	}
	for {
		select {
		case <-look:
			if here, err := lead.Anchored(a.attempt); here || err != nil {
				return err
			}
		case <-a.ready:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func warningOf(s os.Signal) attempt.Warning {
	switch s {
	case syscall.SIGUSR1:
		return attempt.Walltime
	case syscall.SIGCONT:
		return attempt.Continued
	default:
		return attempt.Terminate
	}
}
