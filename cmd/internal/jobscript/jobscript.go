// Package jobscript runs the command of a batch job in the first guest of its cluster, across any number of attempts.
//
// Whether the command has begun, all that it has printed, and its status are files in that guest. So they are in
// every checkpoint, and roll back with it. Each login reads them and does what is still to be done, so a login may
// break at any point. The job itself remembers only which output it has shown (package transcript), and which results
// it has copied (package results).
package jobscript

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/results/guestclock"
	"fermata/cmd/internal/results/rerun"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/shell"
	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/transcript"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Shell is a login to a guest. *access.Session documents the methods.
type Shell interface {
	shell.Runner
	CopyIn(ctx context.Context, from []string, to string, o access.CopyOptions) (access.Copied, error)
	Instance() string
	Close() error
}

// Guest is a guest that accepts logins.
type Guest struct {
	Name        string
	VCPUs       uint32
	MemoryBytes uint64
	Container   bool   // its init is ours
	Gateway     string // the address at which it reaches the job's anchor
}

// Unstaged is the WorkDir of a job whose files are all in Site. Nothing is copied to its guests, which are containers
// with root as their user, and its Surroundings say where the command runs.
const Unstaged = "/."

// Job is a command, and what it needs. Env, In, Out, SkipGuests, Stdin, Previews, the surroundings, the site and the
// switches are optional.
type Job struct {
	Command []string
	In      []string // files and directories that are copied to all guests
	Out     []string // patterns for what is copied back; none: all that is new or has changed
	HostDir string   // absolute; where In is and Out goes
	WorkDir string   // its counterpart in the guests; relative to the home directory, unless absolute
	Guests  []Guest  // the command runs in the first

	Surroundings surroundings.Surroundings // only containers get more of them than the Inherited variables
	Env          []string                  // NAME=VALUE; they override those
	Batch        surroundings.Variables    // the batch system's, which describe the allocation

	Site share.Plan             // the trees and mounts that this attempt's anchors serve
	Init func() ([]byte, error) // returns fermata-init, with which a guest that is no container mounts them

	FollowLinks bool     // links among the inputs are copied as their content
	LinkLimit   int64    // see results.Config
	Replace     bool     // see results.Config
	SkipGuests  []string // their results are not wanted
	Temporary   []string // directories of the guests whose files nobody will miss, besides the usual ones
	Abandon     bool     // the command is killed, and its results so far count as a success

	BootTime        time.Duration // bounds the wait for cloud-init
	AllowInitErrors bool          // the command runs although cloud-init has failed

	Aside    string        // see results.Config
	Rerun    rerun.Period  // likewise
	Notes    *jobstate.Dir // the same for all attempts
	Requeued bool          // an earlier attempt may have shown output, even if the guests have booted afresh
	Resumed  time.Time     // when this attempt has learnt that its guests run; zero: just now

	Stdin          *Input
	SamePipe       bool                   // a command is continued only with the content that its pipe has had
	Stdout, Stderr *transcript.Transcript // the caller closes them
	OneStream      bool                   // both lead to one file, so the command gets Stdout twice, to keep their order
	Previews       *Previews
	Notice         func(format string, args ...any)
	Poll           time.Duration // between two tries to log in

	// These are optional, and may be called again. Delivers precedes the copy of results, and Delivered gets the
	// absolute names of some thousands that have arrived.
	Delivers  func()
	Delivered func(names []string)

	takesNamed bool     // see TakeNamedFiles
	named      []string // the inputs that it has found
}

// Cluster gives access to the guests of an attempt.
type Cluster interface {
	// Await returns when guests accept a login. Its errors end the job, unless they are of a class that passes.
	Await(ctx context.Context, guests []Guest) error
	Login(ctx context.Context, guest string) (Shell, error)
	// LoginAsRoot works only for containers.
	LoginAsRoot(ctx context.Context, guest string) (Shell, error)
	// Supersede takes a checkpoint, unless the cluster has none to which it could go back.
	Supersede(ctx context.Context) error
}

// ErrResultsInGuest marks the error of a command that has ended, but whose results could not all be copied.
var ErrResultsInGuest = errors.New("cannot copy the results")

// run is the state of Job.Run.
type run struct {
	Job
	cluster     Cluster
	looked      bool   // whether the command has begun
	begun       bool   // at the latest look
	started     start  // how it has begun, or is about to
	token       string // its own, because the inputs may have changed since another attempt has staged some guests
	fingerprint func() fingerprint
	changes     string // between the command that runs and this one, for a message
	diskFull    bool   // the user has been told

	clock    guestclock.Clock
	runSince time.Time   // the guests of this attempt have run
	shares   *share.Plan // that is in force; nil if the site has no part in it, once the command has begun
	sealed   string      // the history whose end is in a checkpoint
	mirrored string      // what the user has last been told of the files so far; only a refresh of Previews uses it
}

// restartToAnswer is about the most time for which guests run before the attempt learns of it.
const restartToAnswer = time.Second

// Run leads the command to its end, and returns its exit status. It keeps trying while the guests cannot be reached.
// If ctx ends first, the command runs on, and another call continues.
func (j Job) Run(ctx context.Context, c Cluster) (status int, err error) {
	r := &run{Job: j, cluster: c, runSince: cmp.Or(j.Resumed, time.Now()).Add(-restartToAnswer)}
	r.token, r.fingerprint = rand.Text()[:10], sync.OnceValue(j.fingerprint)
	said := ""
	err = wait.Until(ctx, j.Poll, func() (bool, error) {
		var err error
		if status, err = r.try(ctx); err == nil || ctx.Err() != nil || !passes(err) {
			return true, err
		}
		if err.Error() != said {
			said = err.Error()
			j.Notice("no contact with the guests, trying again: %s", said)
		}
		return false, nil
	})
	return status, err
}

// errNoLogin marks a failed login to a guest in which the command has begun, and may well be running.
var errNoLogin = errors.New("log in")

// passes reports whether an error is that of a lost connection.
func passes(err error) bool { return retryable.JobCommand.Has(err) || errors.Is(err, errNoLogin) }

// try does all that remains, with one login to the first guest.
func (r *run) try(ctx context.Context) (status int, err error) {
	if !r.begun {
		if err := r.cluster.Await(ctx, r.Guests[:1]); err != nil {
			return 0, err
		}
	}
	first, err := r.cluster.Login(ctx, r.Guests[0].Name)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", errNoLogin, err)
	}
	defer func() { _ = first.Close() }() // every call has returned
	if err := r.look(ctx, first); err != nil {
		return 0, err
	}
	switch {
	case !r.begun && r.Abandon:
		return 0, fault.New(fault.NotFound, "the script had not begun at the newest checkpoint, so it has no results")
	case !r.begun:
		if !r.looked && !r.Requeued { // another job with this key has shown them
			r.Stdout.Forget()
			r.Stderr.Forget()
		}
		r.looked = true
		err = r.begin(ctx, first)
	case !r.looked && !r.Abandon:
		r.compare()
	}
	if err != nil {
		return 0, err
	}
	resumes := r.begun
	r.looked, r.begun = true, true
	err = r.asRoot(ctx, first, r.Guests[0], func(root shell.Runner) (err error) {
		if resumes {
			err = r.resume(ctx, first, root)
		}
		if err == nil {
			status, err = r.finish(ctx, first, root)
		}
		return err
	})
	return status, err
}

func (r *run) begin(ctx context.Context, first Shell) error {
	r.started = start{token: r.token, dir: r.WorkDir, fingerprint: r.fingerprint()}
	if r.started.isStaged() {
		if err := r.announceStaging(); err != nil {
			return err
		}
	}
	if err := r.cluster.Await(ctx, r.Guests[1:]); err != nil {
		return err
	}
	f, err := r.furnishAll(ctx, first)
	if err != nil {
		return err
	}
	if err := r.storeInput(ctx, first); err != nil {
		return err
	}
	if r.clock, err = guestclock.Note(ctx, first, clockFile, time.Time{}); err != nil {
		return err
	}
	return r.start(ctx, first, f)
}

// resume takes over a command that an earlier login has begun. The guests may have waited since, or gone back.
func (r *run) resume(ctx context.Context, first Shell, root shell.Runner) (err error) {
	if r.clock, err = guestclock.Note(ctx, first, clockFile, r.runSince); err != nil {
		return err
	}
	r.runSince = time.Time{} // a later login may follow a rollback
	if r.shares = nil; r.started.binds {
		if err := r.resumeShares(ctx, root); err != nil {
			return err
		}
	}
	if r.Abandon {
		return r.kill(ctx, first)
	}
	return nil
}

// finish follows the command to its end, and brings its results.
func (r *run) finish(ctx context.Context, first Shell, root shell.Runner) (int, error) {
	leave := r.attend(ctx, first, root)
	status, history, err := r.follow(ctx, first)
	if leave(); err != nil {
		return 0, err
	}
	r.warnOfMemory(ctx, first, r.Guests[0].Name)
	if r.removeMirrors(); r.Delivers != nil {
		r.Delivers()
	}
	var brought map[string][]string
	if r.started.isStaged() {
		brought, err = r.collect(ctx, first, history)
	}
	if !passes(err) && ctx.Err() == nil {
		err = cmp.Or(r.deliver(ctx, root, history), err)
	}
	if err != nil && !passes(err) && ctx.Err() == nil {
		err = fmt.Errorf("%w: %w", ErrResultsInGuest, err)
	}
	if r.Abandon {
		status = 0
	}
	if err != nil {
		return status, err
	}
	if err := r.nameLeftovers(ctx, first, root, brought); err != nil || r.Abandon {
		return status, err
	}
	if err = r.mishap(ctx, first, root); err != nil && status != 0 && !passes(err) { // the status says more
		r.Notice("%v", err)
		return status, nil
	}
	return status, err
}

// ask runs one of the scripts in scripts.go, which must succeed, and returns its output.
func ask(ctx context.Context, in Shell, what, stdin, body string, args ...string) (string, error) {
	return shell.Script{What: what, Body: prelude + body, Args: args, Stdin: stdin}.Ask(ctx, in)
}

func (j Job) onHost(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return j.HostDir + "/" + name // not cleaned, because .. may follow a symbolic link
}
