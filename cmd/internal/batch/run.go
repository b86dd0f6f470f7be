package batch

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/cluster"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/transcript"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/nodeagent/admission"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// exitPaused is the exit status of a job that has not finished, and can go on later: EX_TEMPFAIL in sysexits.h.
const exitPaused = 75

const runText = `Start the cluster of a specification on the nodes of this job. If the cluster
has a checkpoint, restart it from the newest one instead. The consoles of the
guests go to standard output.

The command ends when all guests have powered off, or with status N when a guest
prints the line "fermata-exit N". After status 0, the checkpoints are deleted.

Shortly before the job's time is over, and on SIGUSR1, it takes a checkpoint and
does what --at-walltime says:
  requeue  requeue the job, which then goes on from that checkpoint
  end      exit with status 75; a new job with the same key goes on
  ignore   let the guests run until the job is killed
On SIGTERM it takes a checkpoint, too, and leaves.

Under KVM, an attempt fails if its nodes have processors of another vendor than
those of the checkpoint, which is kept. So ask the batch system for one kind of
node. --any-cpu-vendor insists, at the risk of crashes and wrong results.

The guests' clocks stand still while the job waits. --step-clock sets them to
the current time at each restart. A program that watches the time may then stop
early. The guests need QEMU's guest agent, which containers have.

` + scriptText + "\n\n" + containerText

const notAdmitted = "the prolog has not run or has failed; ask the administrator to run fermata slurm doctor on this node"

// The values of --at-walltime.
const (
	atRequeue = "requeue"
	atEnd     = "end"
	atIgnore  = "ignore"
)

var atWalltimeNames = []string{atRequeue, atEnd, atIgnore}

// runner runs one attempt of a job in some batch system.
type runner struct {
	env *app.Env
	op  *verb.Operator

	request          api.BeginAttemptRequest
	atWalltime       string
	rawConsole       bool
	margin, patience time.Duration
	script           script
	allocation       func() allocation.Job // of this attempt; it may have to ask the batch system
	sized            *allocation.Job       // that has sized the guests; nil: none has
	containers       *containers           // nil: the job has none
	apptainer        *apptainer            // nil: the command is not "fermata run"

	notes   *jobstate.Dir
	steps   *steps // nil: the job has no script that a requeue starts again
	to      destinations
	streams []*transcript.Transcript // none until the guests run

	terminated atomic.Bool // this process has got SIGTERM

	id          string
	key         string   // as the user has given it
	requeued    bool     // this is not the first attempt
	launcher    []string // starts a program on each node; empty: there is only this one
	passesInput bool     // the launcher passes on the end of its input, and the output of the anchors
	end         func(context.Context) (time.Time, error)
	requeue     func(context.Context) error // nil: the job cannot be requeued
	// requeuesAlways says that requeue leaves a job alone that the batch system is ending. Otherwise a job that
	// its user has deleted would come back.
	requeuesAlways bool
	preempted      func(context.Context) bool // nil: unknown
}

func (r *runner) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&r.request.Every, "interval", "", "`TIME` between checkpoints, auto or never")
	f.BoolVar(&r.request.Fresh, "fresh", false, "discard the checkpoints, and boot the guests")
	f.BoolVar(&r.request.AnyCpuVendor, "any-cpu-vendor", false, "accept processors of another vendor")
	f.BoolVar(&r.request.StepClock, "step-clock", false, "set the guests' clocks at each restart")
	f.StringVar(&r.atWalltime, "at-walltime", atRequeue, "`WHAT` to do when time is up")
	f.DurationVar(&r.margin, "margin", 30*time.Second, "`TIME` left after the last checkpoint")
	f.DurationVar(&r.patience, "patience", 2*time.Minute, "`TIME` to wait for the cluster")
	f.BoolVar(&r.rawConsole, "raw-console", false, "keep the guests' escape sequences")
	verb.Complete(c, "at-walltime", atWalltimeNames)
	r.script.addFlags(c)
}

func (r *runner) check() error {
	r.request.Key = api.JobKey(r.key)
	errs := []error{api.CheckJobWord("key", r.request.Key)}
	if !slices.Contains(atWalltimeNames, r.atWalltime) {
		errs = append(errs, app.Usagef("--at-walltime %q: want requeue, end or ignore", r.atWalltime))
	}
	if r.margin < 0 || r.patience < 0 {
		errs = append(errs, app.Usagef("--margin and --patience must not be negative"))
	}
	if r.script.Abandon && (r.request.Fresh || r.request.FreshOnce) {
		errs = append(errs, app.Usagef("--deliver needs the --key of an earlier job, and no --fresh"))
	}
	if r.request.Every != "" {
		_, err := spec.ScheduleOf(&api.CheckpointSchedule{Every: r.request.Every})
		errs = append(errs, fault.Wrap(fault.Invalid, err, "--interval"))
	}
	return errors.Join(errs...)
}

// prepare makes the request's specification, and the script.
func (r *runner) prepare(ctx context.Context) (err error) {
	var s *spec.Spec
	if r.script.specFile != "" {
		smallest := func() spec.Allocation { return r.firstAllocation().Allocation }
		s, err = cluster.ReadSpec(r.env, r.script.specFile, sync.OnceValue(smallest))
	} else {
		s, err = r.containerSpec()
	}
	if err != nil {
		return err
	}
	if !s.HasContainers() {
		r.request.SpecYaml, err = s.Encode()
	} else if r.containers, err = r.resolve(ctx, s); err == nil {
		r.request.SpecYaml = []byte(r.containers.now.Resolved)
	}
	if err != nil || r.script.Command == nil {
		return err
	}
	return r.prepareScript(ctx)
}

func (r *runner) run(ctx context.Context) (err error) {
	// The reader of the output may end with the signal that asks for a last checkpoint.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if err := r.check(); err != nil {
		return err
	}
	if r.script.Command != nil {
		if r.script.Stdin, err = jobscript.InputOf(r.env.Stdin); err != nil {
			return err
		}
		defer r.script.Stdin.Close()
	}
	held, refusal := hold(remote.JobsDir(r.env.Getenv), r.id) // mistakes in the command line are reported first
	if refusal != nil {
		r.steps = nil
	} else {
		defer held.lock.Close()
	}
	if r.steps != nil {
		switch e, err := r.enterStep(ctx); {
		case errors.Is(err, errStepPaused):
			r.env.Notice("%v", err)
			return app.Status(exitPaused)
		case err != nil:
			return err
		case e.Ended:
			return r.repeatStep(ctx, e)
		}
		if err := r.watchEarlier(); err != nil {
			r.leaveStep(step{Paused: true}) // so that no later step ends the job with status 0
			return err
		}
	}
	if r.notes, err = jobstate.Open(".", r.request.Key); err == nil {
		err = r.prepare(ctx)
	}
	if err != nil {
		r.leaveStep(step{Paused: ctx.Err() != nil})
		return err
	}
	var result attempt.Result
	if err = refusal; err == nil {
		result, err = r.lead(ctx, held)
	}
	return r.conclude(ctx, result, err)
}

func statusOf(status int) error {
	if status == 0 {
		return nil
	}
	return app.Status(status)
}

// conclude ends the job, or has it requeued.
func (r *runner) conclude(ctx context.Context, result attempt.Result, err error) error {
	if r.requeued && fault.ClassOf(err) == fault.Unavailable { // Slurm may skip the prolog if it has seen the job lately
		r.env.Notice("%v", err)
		result, err = attempt.Result{Outcome: attempt.Paused}, nil
	}
	finished := result.Outcome == attempt.Finished
	if lost := r.closeStreams(); err == nil && finished { // otherwise the next attempt shows the rest
		err = lost
	}
	r.leaveStep(step{Paused: err == nil && !finished, Ended: err == nil && finished, Status: result.Status})
	if err == nil && result.Cramped {
		err = r.countCramped()
	}
	switch {
	case err != nil:
		return err
	case finished:
		r.forgetState(result.Status == 0)
		r.explainStatus(result.Status)
		return statusOf(result.Status)
	case result.Outcome == attempt.Stuck:
		r.env.Notice("this attempt has saved no work, so the job is not requeued")
	case result.Evicted:
		return r.resubmit(ctx)
	case r.atWalltime == atEnd && r.preempted != nil && r.preempted(ctx): // Slurm takes an exit in time for a failure
		return r.resubmit(ctx)
	case !result.Interrupted || r.requeuesAlways:
		return r.pause(ctx)
	}
	return r.leave()
}

// pause ends a job that can go on later, and requeues it if that is wanted.
func (r *runner) pause(ctx context.Context) error {
	if r.atWalltime == atEnd {
		return r.leave()
	}
	return r.resubmit(ctx)
}

// terminationBudget is how long a job that has requeued itself waits for the signal that ends its script.
const terminationBudget = 10 * time.Second

// resubmit requeues the job, if its batch system can.
func (r *runner) resubmit(ctx context.Context) error {
	if r.requeue == nil {
		return r.leave()
	}
	r.env.Notice("requeueing the job")
	terminated, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	if err := r.requeue(ctx); err != nil {
		r.env.Notice("the job was not requeued by itself: %v", err)
		return r.leave()
	}
	if r.steps != nil && !r.steps.replaced && !r.terminated.Load() { // or the script would go on
		select {
		case <-terminated.Done():
		case <-time.After(terminationBudget):
		}
	}
	return app.Status(exitPaused)
}

// leave ends a job that another job has to continue.
func (r *runner) leave() error {
	if r.key != "" {
		r.env.Notice("a job with the key %s continues from the newest checkpoint", r.key)
	}
	if r.script.Command != nil && !r.script.Abandon {
		r.env.Notice("to get its results so far instead, give that job --deliver")
	}
	return app.Status(exitPaused)
}

// leadership is the right to run the cluster of a job.
type leadership struct {
	jobs admission.Dir
	job  admission.Job
	lock admission.Lock
}

func hold(jobs admission.Dir, id string) (leadership, error) {
	job, err := jobs.Find(id)
	if err != nil {
		return leadership{}, fault.WithHint(err, notAdmitted)
	}
	lock, err := job.Lead()
	return leadership{jobs, job, lock}, fault.WithHint(err, "a job can run only one cluster at a time")
}

// began is called when the guests run.
func (r *runner) began(restarted bool) error {
	if r.script.Abandon && !restarted {
		return fault.New(fault.NotFound, "no job with the key %s has left a checkpoint, so there is nothing to deliver", r.key)
	}
	r.takeNotes(restarted)
	r.forgetCramped()
	if r.containers != nil {
		if err := r.noteContainers(r.containers, restarted); err != nil {
			return err
		}
	}
	r.openStreams(r.notes, "")
	return nil
}

// lead anchors a new attempt on all nodes, and leads it.
func (r *runner) lead(ctx context.Context, held leadership) (attempt.Result, error) {
	jobs, job, lead := held.jobs, held.job, held.lock
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	warnings := make(chan attempt.Warning, 1)
	warn := func(w attempt.Warning) {
		select {
		case warnings <- w:
		case <-ctx.Done():
		}
	}
	signals := r.env.TakeSignals(syscall.SIGUSR1, syscall.SIGCONT)
	go func() { // it ends with the process
		for s := range signals {
			if s == syscall.SIGTERM {
				r.terminated.Store(true)
			}
			warn(warningOf(s))
		}
	}()
	a, err := r.launchAnchors(jobs, warn)
	if err != nil {
		return attempt.Result{}, err
	}
	defer func() {
		cancel()
		_ = lead.Close() // first, because this node's anchor waits for that
		a.dismiss(context.WithoutCancel(ctx))
	}()
	if ready, err := r.awaitAnchors(a, lead, warnings); !ready {
		return attempt.Result{Outcome: attempt.Paused, Interrupted: true}, err // a successor would fare no better
	}
	cfg := attempt.Config{
		Dial:    func(ctx context.Context) (attempt.Conn, error) { return remote.Dial(ctx, remote.JobTarget(job)) },
		Request: &r.request, End: r.end, Warnings: warnings,
		Margin: r.margin, Stay: r.atWalltime == atIgnore, Patience: r.patience, Poll: 2 * time.Second,
		Requeued: r.requeued, Began: r.began,
		Console: consoles{r}, RawConsole: r.rawConsole, Notice: r.env.Notice,
	}
	if r.script.Command != nil {
		r.configureScript(&cfg, remote.JobTarget(job))
	}
	defer r.guardCache(ctx)()
	return attempt.Run(ctx, cfg)
}

// awaitAnchors reports whether the job has anchors on all its nodes in time. Not every launcher passes the
// anchors' output on: pbs_mom writes it to the job's file. The anchor of this node then suffices, because the job's
// certificate needs only that one, and the coordinator waits for the others.
func (r *runner) awaitAnchors(a *anchors, lead admission.Lock, warnings <-chan attempt.Warning) (bool, error) {
	var look <-chan time.Time
	if !r.passesInput {
		look = time.Tick(50 * time.Millisecond)
	}
	for limit := time.After(max(r.patience, time.Minute)); ; {
		select {
		case <-look:
			if here, err := lead.Anchored(a.attempt); here || err != nil {
				return here, err
			}
		case <-a.ready:
			return true, nil
		case <-limit:
			r.env.Notice("the job has not started its process on each of its %d nodes in time", r.request.Nodes)
			return false, nil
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
