package batch

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/rootless"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const ownText = `Where Fermata is not installed, or with --private-dir, the job runs its own
coordinator and agents, as you. Its checkpoints are then in that directory, in
$FERMATA_PRIVATE_DIR, or else in .fermata below $SCRATCH or your home. Such a
job needs access to /dev/kvm, unless --accel tcg asks for emulation.`

const autoAccel = "auto"

var accelNames = []string{autoAccel, "kvm", "tcg"}

// own describes the daemons that a job brings along.
type own struct {
	dir, device string // as given
	keyGiven    bool   // for a job without a batch system

	home     rootless.Home // empty: the job uses an installation
	needsKVM bool
	granted  func() allocation.Job // what the batch system has given
}

func (o *own) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&o.dir, "private-dir", "", "`DIR` for the job's own daemons")
	c.Flags().StringVar(&o.device, "interface", "", "network `DEVICE` for those, such as ib0")
}

// bringsOwn reports whether the job has no installation to ask. Root has no other way, because guests never run as root.
func (r *runner) bringsOwn() bool {
	return r.local || r.own.dir != "" || os.Geteuid() != 0 && !private.Installed(r.env.Getenv)
}

// takeTurn keeps the job's other commands from running a cluster. Only an installation gives a leadership.
func (r *runner) takeTurn() (leadership, io.Closer, error) {
	if r.bringsOwn() {
		turn, err := private.Lead(r.request.Origin, r.id)
		return leadership{}, turn, fault.WithHint(err, oneAtATime)
	}
	held, err := hold(remote.JobsDir(r.env.Getenv), r.id)
	return held, held.lock, err
}

// chooseSite decides whether the job uses an installation or its own daemons. A job that has been saved goes on where
// its checkpoints are, whatever its present nodes have.
func (r *runner) chooseSite() (err error) {
	_, hasRun := jobstate.Load[string](r.notes, ownerNote)
	was, isPrivate := jobstate.Load[[]byte](r.notes, privateNote)
	switch {
	case !r.inherits() || hasRun != nil && errors.Is(isPrivate, fs.ErrNotExist):
		if !r.bringsOwn() {
			return nil
		}
		r.own.home, err = rootless.FindHome(r.own.dir, r.env.Getenv)
	case errors.Is(isPrivate, fs.ErrNotExist):
		if !r.bringsOwn() {
			return nil
		}
		return fault.WithHint(fault.New(fault.Unavailable, "the checkpoints of this key are in an installation of Fermata, "+
			"which this job does not use"), "run it on nodes that have one, without --private-dir; or, "+anew)
	case isPrivate != nil && !r.bringsOwn(): // a job can run without notes
		return nil
	case isPrivate != nil:
		return fault.Wrap(fault.Unavailable, isPrivate, "find the checkpoints of the job")
	case r.own.dir != "": // they may have been moved there
		r.own.home, err = rootless.FindHome(r.own.dir, r.env.Getenv)
	default:
		r.own.home = rootless.Home(was)
	}
	if err == nil && os.Geteuid() == 0 {
		err = fault.WithHint(fault.New(fault.Denied, "guests never run as root"), "run this command as an ordinary user")
	}
	if err == nil {
		err = r.own.home.Make()
	}
	if err != nil {
		return err
	}
	r.useHome()
	return nil
}

// useHome gives the job the cache of its home, and the memory that its daemons leave.
func (r *runner) useHome() {
	getenv := r.env.Getenv
	r.env.Getenv = func(name string) string {
		if value := getenv(name); value != "" || name != site.EnvCache {
			return value
		}
		return r.own.home.Cache()
	}
	r.own.granted = sync.OnceValue(r.allocation)
	r.allocation = func() allocation.Job { return private.ForGuests(r.own.granted()).Within(private.Room(getenv)) }
}

// notePrivate tells later attempts where the checkpoints are.
func (r *runner) notePrivate() {
	if r.own.home == "" {
		return
	}
	if err := jobstate.Save(r.notes, privateNote, []byte(r.own.home)); err != nil {
		r.env.Notice("cannot note where the checkpoints are, so later attempts need the same directory: %v", err)
	}
}

// accelerate applies --accel. A job that brings its own daemons is emulated only on request: nobody has prepared its
// nodes, and it would use up its allocation for a fraction of its work.
func (r *runner) accelerate(s *spec.Spec) error {
	for i := range s.Guests {
		if g := &s.Guests[i]; g.Accel == autoAccel {
			g.Accel = r.accel
		}
	}
	isOpen := func(g spec.Guest) bool { return g.Accel == autoAccel }
	r.own.needsKVM = r.own.home != "" && slices.ContainsFunc(s.Guests, isOpen)
	if !r.own.needsKVM || r.triesElsewhere() { // its anchors look, too
		return nil
	}
	return rootless.NeedKVM()
}

// allowLongPauses raises the budgets of a job with its own daemons, unless its specification has chosen others. Without
// userfaultfd, the memory that exceeds the agent's room for copies is stored in the pause, and the usual budget would
// refuse every checkpoint of a large guest.
func (r *runner) allowLongPauses(s *spec.Spec) error {
	if r.own.home == "" {
		return nil
	}
	usual, err := spec.Stored("usual", []byte("{name: usual, guests: [{name: g, memory: 1GiB, kernel: /k}]}"))
	if p := &s.Policies; err == nil && p.PauseBudget == usual.Policies.PauseBudget {
		if p.PauseBudget = time.Hour; p.SkewBudget == usual.Policies.SkewBudget {
			p.SkewBudget = time.Hour
		}
	}
	return err
}

// leadPrivately is lead with the job's own daemons.
func (r *runner) leadPrivately(ctx context.Context) (result attempt.Result, err error) {
	debug.FreeOSMemory() // the guests need what the conversion of their images has taken
	saved := false
	defer func() { err = r.countFailure(saved, err) }()
	own, err := private.Open(ctx, private.Config{
		Home: r.own.home, Job: r.id, Key: r.request.Key, Origin: r.request.Origin, Restarts: r.restarts,
		Shares: private.ForGuests(r.own.granted()).Each(), Interface: r.own.device, NeedsKVM: r.own.needsKVM,
		Getenv: r.env.Getenv, Notice: r.env.Notice,
	})
	if err != nil && ctx.Err() != nil {
		return attempt.Result{Outcome: attempt.Paused, Interrupted: true}, nil
	} else if err != nil {
		return result, err
	}
	r.env.Notice("this job runs its own coordinator and agents, and keeps its checkpoints in %s", text.Shown(own.Dir()))
	held, err := hold(own.Jobs, r.id)
	if held.site = own; err == nil {
		serving, stop := own.WhileServing(ctx)
		if result, err = r.lead(serving, held); serving.Err() != nil && (err != nil || result.Outcome != attempt.Finished) {
			err = context.Cause(serving)
		}
		stop()
	}
	saved = own.HasSaved(ctx)
	if err := own.Close(ctx, err == nil && r.isOver(result)); err != nil {
		r.env.Notice("%v", err)
	}
	return result, err
}

const (
	failuresNote = "failures.json" // the attempts since the last checkpoint whose daemons have failed
	maxFailures  = 5
)

// countFailure returns err, unless the job's daemons have failed so often in a row that a requeue would be futile.
func (r *runner) countFailure(saved bool, err error) error {
	n, _ := jobstate.Load[int](r.notes, failuresNote) // the first has none
	failed := r.nodeFailed.Load() || fault.ClassOf(err) == fault.Unavailable
	switch {
	case errors.Is(err, private.ErrDeposed) || r.requeue == nil || err != nil && !r.requeued:
		return err
	case saved && n > 0:
		_ = jobstate.Save(r.notes, failuresNote, 0) // at worst, the job gives up earlier
		return err
	case saved || !failed:
		return err
	}
	if n++; jobstate.Save(r.notes, failuresNote, n%maxFailures) == nil && n < maxFailures {
		return err
	}
	return fault.WithHint(
		fault.New(fault.Aborted, "the job is not requeued again, because its daemons keep failing (attempts: %d): %v", n,
			cmp.Or(err, errors.New("see above"))), "its checkpoints are kept; to continue, "+r.howToContinue())
}
