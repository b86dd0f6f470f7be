package batch

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/slurm"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// jobOptions are the flags that the environment of a job and its comment can set, too.
var jobOptions = []string{"key", "interval", "at-walltime", "margin"}

func newSlurmRunCommand(o *verb.Operator) *cobra.Command {
	r := runner{env: o.Env, op: o}
	var group int
	c := &cobra.Command{
		Use:   "run [SPECIFICATION] [-- COMMAND...]",
		Short: "Run a cluster in this job, or continue it",
		Long: runText + `

The cluster belongs to the job. With --key, it belongs to that name, so that a
later job can continue it. Each task of an array has a cluster of its own, and
so has each further command of a batch script. After a requeue, a command that
has finished only repeats its status, and output that has been lost.

--key, --interval, --at-walltime and --margin can also be set by variables such
as FERMATA_AT_WALLTIME, or by --comment=fermata:key=sim,interval=10m of sbatch.`,
		Example: `  sbatch -N 4 -t 4:00:00 --wrap 'exec fermata slurm run cluster.yaml'
  fermata slurm run cluster.yaml --in solver --in data -- ./solve.sh
  fermata slurm run --container solver.sif --in data -- mpirun ./solve`,
		Args: r.script.takeArguments,
		RunE: func(c *cobra.Command, _ []string) error { return r.runInSlurm(c, group) },
	}
	r.addFlags(c)
	r.script.addStagingFlags(c)
	c.Flags().StringVar(&r.request.Key, "key", "", "`NAME` of the cluster (default: the job's ID)")
	c.Flags().IntVar(&group, "het-group", 0, "component `N` of a heterogeneous job")
	return c
}

func (r *runner) runInSlurm(c *cobra.Command, group int) (err error) {
	r.passesInput, r.requeuesAlways = true, true
	slurm.EnsurePath()
	job, err := slurm.JobOf(r.env.Getenv)
	if err == nil && c.Flags().Changed("het-group") {
		job, err = job.Component(group)
	}
	if err != nil {
		return err
	}
	script := job.Script()
	if script.Tasks > 1 {
		return fault.WithHint(app.Usagef("srun has started this command %d times", script.Tasks),
			"leave srun out; the command uses all nodes of the job")
	}
	if script.Batch && !script.Replaced {
		r.linger.watch()
		defer func() {
			if err != nil {
				r.linger.wait()
			}
		}()
	}
	r.to, r.preempted = destinationsOf(r.env.Stdout, r.env.Stderr, script.Launched), job.Preempted
	r.script.Rerun = rerunOf(script)
	r.requeue = func(ctx context.Context) error { return r.patiently(ctx, job.Requeue) }
	r.id, r.request.Origin, r.steps = job.ID, job.Origin, stepsOf(job, script)
	comment, unknown := r.commentOf(c.Context(), job)
	if err := takeOptions(c, r.env, comment); err != nil {
		return err
	}
	if unknown != nil { // it may name the key
		unknown = fault.Wrap(fault.Unavailable, unknown, "read the comment of the job")
		return r.giveUp(c.Context(), unknown, slurm.Passing(unknown))
	}
	if job.Restarts, err = r.restartsOf(c.Context(), job); err != nil {
		// If squeue refuses only this question, a later attempt would fare no better.
		return r.giveUp(c.Context(), err, isSilent(c.Context(), job))
	}
	if r.steps != nil {
		r.steps.restarts = job.Restarts
		r.steps.isCurrent = func(ctx context.Context) (bool, error) { return r.isCurrent(ctx, job) }
	}
	if r.request.Key != "" && job.Task != "" {
		r.request.Key += "-" + job.Task
	}
	// Slurm uses IDs again, so a job must not inherit by its ID. After a requeue, only the coordinator
	// knows whether an earlier attempt has got that far.
	r.request.FreshOnce = r.request.Fresh || r.request.Key == ""
	r.request.Fresh = r.request.FreshOnce && job.Restarts == 0
	r.key, r.request.Nodes = cmp.Or(r.request.Key, job.ID), uint32(max(job.Nodes, 1))
	r.launcher, r.end, r.requeued = job.Launcher(), job.End, job.Restarts > 0
	r.restarts, r.suspended = job.Restarts, slurm.Suspended
	r.allocation = func() allocation.Job { return r.grantOf(c.Context(), job) }
	return r.run(c.Context())
}

// stepsOf returns the list of a batch script. It lies where the job was submitted, because the script may change its
// directory between two steps.
func stepsOf(job slurm.Job, script slurm.Script) *steps {
	if !script.Batch {
		return nil
	}
	s := batchScript{dir: script.Dir, claimed: job.Restarts, process: script.Process, replaced: script.Replaced}
	if pid, err := strconv.Atoi(script.Process); err == nil && !script.Replaced {
		s.order = order.Of(pid)
	}
	if os.Getenv(order.Variable) != "" {
		s.order.Kind = max(s.order.Kind, order.Distinct)
	}
	if unix.Access(s.dir, unix.W_OK|unix.X_OK) != nil {
		s.dir = "."
	}
	if job.Origin != "" { // otherwise a list may be that of another Slurm
		s.known = slurm.OwnJobs
	}
	return &steps{batchScript: s}
}

// patiently repeats a command of Slurm, whose controller may be too busy to answer.
func (r *runner) patiently(ctx context.Context, command func(context.Context) error) error {
	return slurm.Patiently(ctx, r.patience, func(err error) { r.env.Notice("%v; trying again", err) }, command)
}

// commentOf returns the options in the comment of a job.
func (r *runner) commentOf(ctx context.Context, job slurm.Job) (options map[string]string, err error) {
	err = r.patiently(ctx, func(ctx context.Context) (err error) {
		options, err = job.CommentOptions(ctx)
		return err
	})
	return options, err
}

// restartsOf returns how often a job has been requeued.
func (r *runner) restartsOf(ctx context.Context, job slurm.Job) (restarts int, err error) {
	err = r.patiently(ctx, func(ctx context.Context) (err error) {
		restarts, err = job.OwnRestarts(ctx)
		return err
	})
	if err != nil {
		return 0, fault.WithHint(fault.Wrap(fault.Unavailable, err, "ask how often the job has been requeued"),
			"if a wrapper refuses this question, put Slurm's own squeue first in the job's PATH")
	}
	return restarts, nil
}

// isCurrent reports whether Slurm still runs this attempt of a job. Without an answer, it gives up.
func (r *runner) isCurrent(ctx context.Context, job slurm.Job) (current bool, err error) {
	err = r.patiently(ctx, func(ctx context.Context) (err error) {
		current, err = job.IsCurrent(ctx)
		return err
	})
	if err != nil {
		err = fault.Wrap(fault.Unavailable, err, "ask whether the job still runs")
		return false, r.giveUp(ctx, err, slurm.Passing(err))
	}
	return current, nil
}

// isSilent reports whether Slurm no longer answers the question for the comment of a job.
func isSilent(ctx context.Context, job slurm.Job) bool {
	return slurm.Passing(slurm.Patiently(ctx, 0, nil, func(ctx context.Context) error {
		_, err := job.CommentOptions(ctx)
		return err
	}))
}

// giveUp ends a command that has had no answer from Slurm. If that may pass, it has the job requeued.
func (r *runner) giveUp(ctx context.Context, err error, mayPass bool) error {
	if mayPass && ctx.Err() == nil {
		r.env.Notice("%v", err)
		err = r.pause(ctx)
	}
	if r.steps != nil {
		if err := r.steps.noteHalt(r.listPrefix()+r.id, r.linger.requeued); err != nil {
			r.env.Notice("cannot keep the later commands of the job from beginning: %v", err)
		}
	}
	return err
}

// takeOptions sets the flags that were not given, from the environment or else from the job's comment.
func takeOptions(c *cobra.Command, env *app.Env, comment map[string]string) error {
	for name := range comment {
		if !slices.Contains(jobOptions, name) {
			return fault.WithHint(app.Usagef("the comment of the job has the unknown option %q", name), text.DidYouMean(name, jobOptions))
		}
	}
	for _, name := range jobOptions {
		variable := "FERMATA_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
		value := cmp.Or(env.Getenv("SLURM_"+variable), env.Getenv(variable), comment[name]) // the plugin sets the first
		if value == "" || c.Flags().Changed(name) {
			continue
		}
		if err := c.Flags().Set(name, value); err != nil {
			return app.Usage(err)
		}
	}
	return nil
}
