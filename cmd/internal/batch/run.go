package batch

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/rootless"
	"fermata/cmd/internal/transcript"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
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

` + ownText + "\n\n" + scriptText + "\n\n" + containerText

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
	accel            string                // for guests whose specification leaves that open
	own              own
	local            bool // there is no batch system

	notes   *jobstate.Dir
	steps   *steps // nil: the job has no script that a requeue starts again
	to      destinations
	streams []*transcript.Transcript // none until the guests run

	terminated atomic.Bool // this process has got SIGTERM
	nodeFailed atomic.Bool // an anchor has said so

	id          string
	key         string   // as the user has given it
	requeued    bool     // this is not the first attempt
	restarts    int      // the attempts before it, if the batch system counts them
	launcher    []string // starts a program on each node; empty: there is only this one
	passesInput bool     // the launcher passes on the end of its input, and the output of the anchors
	end         func(context.Context) (time.Time, error)
	requeue     func(context.Context) error // nil: the job cannot be requeued
	// requeuesAlways says that requeue leaves a job alone that the batch system is ending. Otherwise a job that
	// its user has deleted would come back.
	requeuesAlways bool
	preempted      func(context.Context) bool                // nil: unknown
	suspended      func(ctx context.Context, id string) bool // likewise, for any job

	gaps   gaps
	linger linger
}

func (r *runner) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&r.request.Every, "interval", "", "`TIME` between checkpoints, auto or never")
	f.BoolVar(&r.request.Fresh, "fresh", false, "discard the checkpoints, and boot the guests")
	f.BoolVar(&r.request.AnyCpuVendor, "any-cpu-vendor", false, "accept processors of another vendor")
	f.BoolVar(&r.request.StepClock, "step-clock", false, "set the guests' clocks at each restart")
	f.StringVar(&r.atWalltime, "at-walltime", atRequeue, "`WHAT` to do when time is up")
	f.DurationVar(&r.margin, "margin", 30*time.Second, "`TIME` left after the last checkpoint")
	f.DurationVar(&r.patience, "patience", 2*time.Minute, "`TIME` to retry before a requeue")
	f.BoolVar(&r.rawConsole, "raw-console", false, "keep the guests' escape sequences")
	f.StringVar(&r.accel, "accel", autoAccel, "`NAME`: auto, kvm or tcg")
	verb.Complete(c, "at-walltime", atWalltimeNames)
	verb.Complete(c, "accel", accelNames)
	r.own.addFlags(c)
	r.script.addFlags(c)
}

func (r *runner) check() error {
	r.request.Key = api.JobKey(r.key)
	errs := []error{api.CheckJobWord("key", r.request.Key)}
	if !slices.Contains(atWalltimeNames, r.atWalltime) {
		errs = append(errs, app.Usagef("--at-walltime %q: want requeue, end or ignore", r.atWalltime))
	}
	if !slices.Contains(accelNames, r.accel) {
		errs = append(errs, app.Usagef("--accel %q: want auto, kvm or tcg", r.accel))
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
		s, err = upspec.Read(r.env, r.script.specFile, sync.OnceValue(smallest))
	} else {
		s, err = r.containerSpec()
	}
	if err == nil {
		err = r.accelerate(s)
	}
	if err != nil {
		return err
	}
	if r.own.home != "" { // any node of any attempt may lack userfaultfd
		rootless.AllowLongPauses(s)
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
	defer r.env.RedirectNotices(r.to.err)()
	if err := r.check(); err != nil {
		return err
	}
	if r.script.Command != nil {
		if r.script.Stdin, err = jobscript.InputOf(r.env.Stdin); err != nil {
			return err
		}
		defer r.script.Stdin.Close()
		r.script.SamePipe = r.needsSamePipe()
	}
	held, turn, refusal := r.takeTurn() // mistakes in the command line are reported first
	if refusal != nil {
		r.steps = nil
	} else {
		defer turn.Close()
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
	if r.notes, err = jobstate.Open(".", r.request.Key); err == nil && refusal == nil {
		refusal = r.chooseSite()
	}
	if err == nil && (refusal == nil || !r.bringsOwn()) { // or else it has no cache
		err = r.own.explainFull(r.prepare(ctx))
		debug.FreeOSMemory() // the guests need what the conversion of their images has taken
	}
	if err != nil {
		r.leaveStep(step{Paused: ctx.Err() != nil})
		return err
	}
	switch {
	case refusal != nil && r.bringsOwn():
		return r.conclude(ctx, attempt.Result{}, r.countFailure(refusal))
	case refusal != nil:
		return r.conclude(ctx, attempt.Result{}, refusal)
	case r.own.home != "":
		return r.runPrivately(ctx)
	}
	result, err := r.lead(ctx, held)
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
	if r.triesElsewhere() && fault.ClassOf(err) == fault.Unavailable { // Slurm may skip the prolog of a job that it has seen
		r.env.Notice("%v", err)
		result, err = attempt.Result{Outcome: attempt.Paused}, nil
	}
	if r.local && fault.ClassOf(err) == fault.Mismatch { // the saved output is that of another command
		r.streams = nil
	}
	finished := result.Outcome == attempt.Finished
	switch lost := r.closeStreams(); {
	case len(r.streams) == 0:
	case lost == nil:
		r.forgetNote(unshownNote)
	case err == nil && finished:
		err = lost
		defer r.keepCopy(r.isOver(result))
	case err == nil && r.hasDroppedLines(): // otherwise the next attempt shows the rest
		err = lost
	case err != nil && r.script.Command == nil:
		r.env.Notice("%v", lost)
		r.keepCopy(false)
	}
	status := result.Status
	if err == nil && finished && status == 0 {
		status = r.statusAfterGap()
	}
	r.leaveStep(step{Paused: err == nil && !finished, Ended: err == nil && finished, Status: status})
	if err == nil && result.Cramped {
		err = r.countCramped()
	}
	switch {
	case err != nil:
		return err
	case finished:
		r.forgetState(r.isOver(result))
		r.explainStatus(result.Status)
		return statusOf(status)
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

// triesElsewhere reports whether the job is requeued if its nodes fail it. A first attempt has no work to lose.
func (r *runner) triesElsewhere() bool { return r.requeued && r.requeue != nil }

// isOver reports whether no job is going to continue this one. After a failure, one that names its key may.
func (r *runner) isOver(result attempt.Result) bool {
	return result.Outcome == attempt.Finished && (result.Status == 0 || r.local && !r.own.keyGiven)
}

// pause ends a job that can go on later, and requeues it if that is wanted.
func (r *runner) pause(ctx context.Context) error {
	if r.atWalltime == atEnd {
		return r.leave()
	}
	return r.resubmit(ctx)
}

// resubmit requeues the job, if its batch system can.
func (r *runner) resubmit(ctx context.Context) error {
	if r.requeue == nil {
		return r.leave()
	}
	r.env.Notice("requeueing the job")
	if err := r.requeue(ctx); err != nil {
		r.env.Notice("the job was not requeued by itself: %v", err)
		return r.leave()
	}
	r.env.TakeSignals() // the SIGTERM that follows is no news
	r.linger.requeued = true
	return app.Status(exitPaused)
}

// leave ends a job that another job has to continue.
func (r *runner) leave() error {
	if r.local && r.own.place.Saved {
		r.env.Notice("the same command in this directory continues from the newest checkpoint; " +
			"with --fresh, it begins anew")
		return app.Status(exitPaused)
	} else if r.local {
		r.env.Notice("the job has no checkpoint yet, so the same command begins anew")
		return app.Status(exitPaused)
	}
	if r.key != "" {
		r.env.Notice("a job with the key %s continues from the newest checkpoint, if there is one", r.key)
	}
	if r.script.Command != nil && !r.script.Abandon {
		r.env.Notice("to get its results so far instead, give that job --deliver")
	}
	return app.Status(exitPaused)
}
