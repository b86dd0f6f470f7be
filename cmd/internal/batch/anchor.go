package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/share/sitefs"
	"fermata/cmd/internal/slurm"
	"fermata/cmd/internal/verb"
	"fermata/internal/siteport"
	"fermata/nodeagent/admission"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// The lines that an anchor prints for the process that has launched it.
const (
	saysAnchored  = "fermata-anchor: anchored"
	saysFailed    = "fermata-anchor: failed"
	saysTerminate = "fermata-anchor: terminate"
	saysWalltime  = "fermata-anchor: walltime"
)

func newAnchorCommand(o *verb.Operator) *cobra.Command {
	a := anchor{env: o.Env}
	c := &cobra.Command{
		Use:   "anchor DIRECTORY ID ATTEMPT [TREE...]",
		Short: "Stand for a job on one of its nodes",
		Long: `Stand for a job on one of its nodes, and report the signals that it gets there.
Guests join the control groups of this process, and read each TREE through it.
"fermata job run" starts it.`,
		Hidden: true,
		Args: func(c *cobra.Command, args []string) error {
			return verb.Names("DIRECTORY", "ID", "ATTEMPT")(c, args[:min(len(args), 3)])
		},
		RunE: func(c *cobra.Command, args []string) (err error) {
			a.signals = o.Env.TakeSignals(syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGHUP, syscall.SIGPIPE)
			if a.attempt, err = strconv.ParseInt(args[2], 10, 64); err != nil || a.attempt < 1 {
				return fault.New(fault.Invalid, "attempt %q: want a positive number", args[2])
			}
			if a.trees, err = treesOf(args[3:]); err != nil {
				return err
			}
			if a.id = args[1]; a.private {
				err = a.runPrivately(c.Context(), args[0])
			} else {
				err = a.run(c.Context(), admission.Dir(args[0]))
			}
			if errors.Is(err, admission.ErrHeld) {
				return nil // some launchers start a process for each processor
			} else if err != nil {
				fmt.Fprintln(o.Env.Stdout, saysFailed)
			}
			return err
		},
	}
	c.Flags().BoolVar(&a.untilEOF, "until-eof", false, "also end when standard input does")
	c.Flags().BoolVar(&a.private, "private", false, "DIRECTORY is a ticket; run the job's own agent")
	return c
}

// anchor is the process that stands for an attempt on this node.
type anchor struct {
	env               *app.Env
	id                string
	attempt           int64
	trees             []sitefs.Tree
	untilEOF, private bool
	signals           <-chan os.Signal
}

func (a anchor) run(ctx context.Context, jobs admission.Dir) error {
	lock, err := a.drop(ctx, jobs)
	if err != nil {
		return err
	}
	defer lock.Close()
	if led := lock.Led(); a.awaitDismissal(a.untilInputEnds(ctx), jobs, lock) && led {
		a.standIn(ctx, jobs, lock, nil)
	}
	return lock.AwaitIdle(ctx) // if it ended now, the batch system would kill the guests
}

// lastWordBudget is how long an agent without guests waits for the process that leads its job to dismiss it.
const lastWordBudget = 15 * time.Second

// runPrivately is run for a job that brings its own agents. They end with the coordinator, which runs in the
// process that leads the job.
func (a anchor) runPrivately(ctx context.Context, ticket string) (err error) {
	if ticket, err = url.QueryUnescape(ticket); err != nil {
		return app.Usage(err)
	}
	node, err := private.Join(ctx, ticket, a.env.Getenv)
	if err != nil {
		return err
	}
	defer func() {
		if err := node.Close(ctx); err != nil {
			a.env.Notice("cannot remove the job's temporary files, so the next job does that: %v", err)
		}
	}()
	lock, err := a.drop(ctx, node.Jobs)
	if err != nil {
		return err
	}
	defer lock.Close()
	needed, giveUp := context.WithCancel(ctx)
	defer giveUp()
	led := lock.Led()
	stop, err := node.StartAgent(a.env.Getenv, giveUp)
	if err != nil {
		return err
	}
	watchCoordinator := func() { // it ends with the process
		node.AwaitCoordinatorsEnd(needed)
		giveUp()
	}
	if !a.untilEOF {
		go watchCoordinator()
	}
	input := a.untilInputEnds(needed)
	if !a.awaitDismissal(input, node.Jobs, lock) {
		return stop()
	}
	if a.untilEOF { // the launcher may be killed before the last checkpoint, so its end no longer counts
		go watchCoordinator()
	}
	if led {
		a.standIn(needed, node.Jobs, lock, node)
	}
	_ = lock.AwaitIdle(needed) // the agent ends in any case
	if a.untilEOF {            // after a last checkpoint, the coordinator has yet to hear that the guests have ended
		_ = wait.For(input, lastWordBudget)
	}
	return stop()
}

// drop makes this process the anchor.
func (a anchor) drop(ctx context.Context, jobs admission.Dir) (admission.Lock, error) {
	job, err := jobs.Find(a.id)
	if err != nil {
		return admission.Lock{}, fault.WithHint(err, notAdmitted)
	}
	lock, err := job.Anchor(a.attempt)
	if err != nil {
		return lock, err
	}
	_ = lock.DeclareCPUs(cmp.Or(slurm.CPUsHere(a.env.Getenv), uint32(runtime.NumCPU()))) // it only guides placement
	if len(a.trees) > 0 {
		// Until the process ends, because the guests run on after its dismissal.
		go sitefs.Serve(context.WithoutCancel(ctx), siteport.Listen(filepath.Join(string(jobs), job.ID)), a.trees)
	}
	fmt.Fprintln(a.env.Stdout, saysAnchored)
	return lock, nil
}

// untilInputEnds returns a context that ends with the standard input, if the launcher passes that on.
func (a anchor) untilInputEnds(ctx context.Context) context.Context {
	if !a.untilEOF {
		return ctx
	}
	ctx, end := context.WithCancel(ctx)
	go func() { // it ends with the process
		defer end()
		_, _ = io.Copy(io.Discard, a.env.Stdin) // an error counts as the end
	}()
	return ctx
}

// signalLag is how much later than the end of its input an anchor may get the signal that has caused it.
const signalLag = 2 * time.Second

// awaitDismissal reports warnings until one ends the job, ctx ends, or the job is no longer admitted. It returns true in
// the first case.
func (a anchor) awaitDismissal(ctx context.Context, jobs admission.Dir, lock admission.Lock) (terminated bool) {
	var late <-chan time.Time
	for ended := ctx.Done(); ; {
		select {
		case <-ended:
			if ended, late = nil, time.After(signalLag); !lock.HasGuests() {
				return false
			}
		case <-late:
			return false
		case <-time.After(time.Second):
			if _, err := jobs.Find(a.id); errors.Is(err, fs.ErrNotExist) {
				return false
			}
		case s := <-a.signals:
			if s == syscall.SIGUSR1 {
				fmt.Fprintln(a.env.Stdout, saysWalltime)
			} else if s == syscall.SIGTERM || s == os.Interrupt {
				fmt.Fprintln(a.env.Stdout, saysTerminate)
				return true
			}
		}
	}
}
