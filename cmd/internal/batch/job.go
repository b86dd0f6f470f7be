package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/internal/bundled"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// names are the flags that name a job and its cluster. Each defaults to the other.
type names struct{ job, key string }

func (n *names) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&n.job, "job", "", "`ID` of the job (default: the key)")
	c.Flags().StringVar(&n.key, "key", "", "`NAME` of its cluster (default: the ID)")
	c.MarkFlagsOneRequired("job", "key")
}

func (n names) id() string { return remote.JobID(cmp.Or(n.job, n.key)) }

func newBeginCommand(*verb.Operator) *cobra.Command {
	var n names
	var here node
	var user string
	c := &cobra.Command{
		Use:   "begin --job ID --user USER",
		Short: "Admit a job on this node (for a prolog)",
		Long: `Allow a job to have guests on this node, and give its user a certificate for
that. Run it as root on each node of the job, before the job starts. It needs
neither the agent nor a coordinator, and may be repeated.`,
		Example: `  fermata job begin --job "$PBS_JOBID" --user alice`,
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			job, err := jobOf(n.id(), user)
			if err == nil {
				err = here.admit(job)
			}
			return verb.Attempt("begin job "+n.id(), err)
		},
	}
	n.addFlags(c)
	here.addFlag(c)
	c.Flags().StringVar(&user, "user", "", "name or number of the job's `USER`")
	verb.Require(c, "user")
	return c
}

func newEndCommand(*verb.Operator) *cobra.Command {
	var n names
	var here node
	c := &cobra.Command{
		Use:   "end --job ID",
		Short: "Remove a job from this node (for an epilog)",
		Long: `End the guests that a job has on this node, and remove their memory and the
job's certificate. Its checkpoints remain. Run it as root on each node of the
job. It needs neither the agent nor a coordinator, and may be repeated.`,
		Example: `  fermata job end --job "$PBS_JOBID"`,
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return verb.Attempt("end job "+n.id(), here.end(c.Context(), n.id()))
		},
	}
	n.addFlags(c)
	here.addFlag(c)
	return c
}

func newCheckpointCommand(o *verb.Operator) *cobra.Command {
	var n names
	c := &cobra.Command{
		Use:   "checkpoint --job ID",
		Short: "Take a checkpoint of a job's cluster",
		Long: `Take a checkpoint of a job's cluster, and wait until it is durable. Run it on a
node of the job, as its user or as root.`,
		Example: `  fermata job checkpoint --job "$LSB_JOBID"`,
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			ctx := c.Context()
			job, err := remote.FindJob(o.Env.Getenv, n.id())
			if err == nil {
				err = call(ctx, remote.JobTarget(job), func(conn *remote.Conn) error { return checkpointOwn(ctx, o, conn) })
			}
			return verb.Attempt("checkpoint job "+n.id(), app.Cause(ctx, err))
		},
	}
	n.addFlags(c)
	return o.Reads(c)
}

// ownCluster returns the cluster of the job whose certificate conn has.
func ownCluster(ctx context.Context, conn *remote.Conn) (*api.Cluster, error) {
	own, err := conn.ListClusters(ctx, &api.ListClustersRequest{})
	if err != nil {
		return nil, err
	}
	if len(own.GetClusters()) == 0 {
		return nil, fault.New(fault.NotFound, "the job has no cluster")
	}
	return own.Clusters[0], nil
}

func checkpointOwn(ctx context.Context, o *verb.Operator, conn *remote.Conn) error {
	own, err := ownCluster(ctx, conn)
	if err != nil {
		return err
	}
	req := &api.CheckpointRequest{Cluster: own.GetName()}
	result, err := remote.Request(conn.TakeCheckpoint, req).Await(ctx, nil)
	if err != nil {
		return err
	}
	return o.Print(view.OfCheckpoint(result.GetCheckpoint()))
}

// otherSystem describes a job of a batch system other than Slurm.
type otherSystem struct {
	names
	nodes             uint32
	launcher, requeue string
	launcherWords     []string // replace launcher, if a word has spaces
	limit             time.Duration
}

func (o *otherSystem) addFlags(c *cobra.Command) {
	c.Flags().Uint32Var(&o.nodes, "nodes", 1, "number of the job's nodes")
	c.Flags().StringVar(&o.launcher, "launcher", "", "`COMMAND` that runs a program on each node")
	c.Flags().StringVar(&o.requeue, "requeue", "", "`COMMAND` that requeues the job")
	c.Flags().DurationVar(&o.limit, "time", 0, "`TIME` that the job has left (default: no limit)")
}

func (r *runner) runInOther(ctx context.Context, o otherSystem) error {
	var end time.Time
	if o.limit > 0 {
		end = time.Now().Add(o.limit)
	}
	r.id, r.key, r.request.Nodes = o.id(), cmp.Or(o.key, o.id()), o.nodes
	r.own.keyGiven = o.key != ""
	r.launcher = append(o.launcherWords, strings.Fields(o.launcher)...)
	r.end = func(context.Context) (time.Time, error) { return end, nil }
	if o.requeue != "" {
		r.requeue = func(ctx context.Context) error { return submit(ctx, r.env, o.requeue) }
	}
	if o.nodes == 0 || o.nodes > 1 && len(r.launcher) == 0 {
		return app.Usagef("--nodes %d: want 1, or more together with --launcher", o.nodes)
	}
	r.allocation = func() allocation.Job { return allocation.Of(make([]allocation.Share, o.nodes)) }
	r.to, r.script.Rerun = destinationsOf(r.env.Stdout, r.env.Stderr, false), rerunElsewhere(r.env.Getenv)
	return r.run(ctx)
}

func newRunCommand(o *verb.Operator) *cobra.Command {
	var other otherSystem
	r := runner{env: o.Env, op: o}
	c := &cobra.Command{
		Use:   "run [SPECIFICATION] --job ID [-- COMMAND...]",
		Short: "Run a cluster in this job, or continue it",
		Long: runText + `

With more than one node, give --nodes and --launcher. --requeue is a shell
command; without it, the job only exits with status 75. It is not run after
SIGTERM, so that a job that was deleted does not come back.`,
		Example: `  fermata job run cluster.yaml --job "$PBS_JOBID" --time 4h \
    --nodes 4 --launcher 'pbsdsh --' --requeue 'qrerun $PBS_JOBID'`,
		Args: r.script.takeArguments,
		RunE: func(c *cobra.Command, _ []string) error { return r.runInOther(c.Context(), other) },
	}
	other.names.addFlags(c)
	other.addFlags(c)
	r.addFlags(c)
	r.script.addStagingFlags(c)
	return c
}

// submitTries bounds the runs of the command that requeues a job. Its output does not say which errors pass.
const submitTries = 3

// submit runs the command that requeues a job.
func submit(ctx context.Context, env *app.Env, command string) error {
	tries := 0
	return wait.Backoff(ctx, time.Second, time.Minute, func() (bool, error) {
		err := shell(ctx, env, command)
		if tries++; err != nil && tries < submitTries && !errors.Is(err, context.DeadlineExceeded) {
			return false, nil
		}
		return true, err
	})
}

func shell(ctx context.Context, env *app.Env, command string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, bundled.Shell(), "-c", command)
	cmd.Stdout, cmd.Stderr = env.Stderr, env.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", command, cmp.Or(ctx.Err(), err))
	}
	return nil
}
