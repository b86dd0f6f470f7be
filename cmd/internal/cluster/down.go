package cluster

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/teardown"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

func newDownCommand(o *operator) *cobra.Command {
	var req teardown.Request
	var dryRun bool
	var orderly shutdownFlags
	c := &cobra.Command{
		Use:   "down CLUSTER",
		Short: "Stop and delete a cluster",
		Long: `Stop and delete a cluster, which undoes "fermata up". The guests end at once.
Their disks, and all else since the newest checkpoint, are lost.

The checkpoints stay, so "fermata restart" brings the cluster back. The newest
transient one is drained first, and replaces those before it. If that fails, the
cluster stays, stopped, unless you give --force.

The cluster also stays if a node does not confirm the end of a guest. --force
deletes it all the same. Nothing ends that guest then, so power its node off.

--delete-checkpoints also deletes all checkpoints under this name, even those
with a label, and those of earlier clusters. It works after the cluster has
gone, too. Images and branches always stay, and keep their data.

The command refuses the cluster of a batch job, and adopted guests, for which
there is "fermata release". After an interruption, repeat it. A cluster that has
been deleted is no error while its checkpoints or the history tell of it.

` + shutdownHelp,
		Example: `  fermata down sim
  fermata down sim --delete-checkpoints --dry-run`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
	}
	confirm := o.Asks(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx := c.Context()
		req.Cluster = args[0]
		if err := orderly.check(c); err != nil {
			return err
		}
		return o.Call(ctx, "take down cluster "+req.Cluster, func(conn *remote.Conn) error {
			plan, err := teardown.New(ctx, conn, req)
			if err != nil {
				return err
			}
			if dryRun {
				return o.Print(plan.Forecast())
			}
			if question := plan.Question(); question != "" {
				if err := confirm(ctx, question); err != nil {
					return err
				}
			}
			o.Env.OnInterrupt("a stop that has begun goes on; repeat the command to finish the rest")
			steps := o.teardownSteps(conn, req.Cluster)
			stop := steps.Stop
			steps.Stop = func(ctx context.Context) error { return orderly.before(ctx, o, conn, req.Cluster, stop) }
			done, err := plan.Execute(ctx, steps)
			if err != nil {
				return err
			}
			o.ports().Stopped(ctx, req.Cluster)
			return o.Print(done)
		})
	}
	c.Flags().BoolVar(&req.DeleteCheckpoints, "delete-checkpoints", false, "also delete all its checkpoints")
	c.Flags().BoolVar(&req.Force, "force", false, "give up what is on nodes that do not answer")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only show what would go and what would stay")
	orderly.add(c)
	c.MarkFlagsMutuallyExclusive("shutdown", "force")
	return o.Follows(c)
}

func (o *operator) teardownSteps(conn *remote.Conn, cluster string) teardown.Steps {
	return teardown.Steps{
		Stop: func(ctx context.Context) error {
			_, err := o.Follow(ctx, remote.Request(conn.StopCluster, &api.StopClusterRequest{Name: cluster}))
			return err
		},
		Delete: func(ctx context.Context, force bool) ([]string, error) {
			_, dropped, err := o.deleteCluster(ctx, conn, cluster, force)
			return dropped, err
		},
		Deleting: func(id string, done, total int) {
			o.Env.Notice("deleting %s (%d of %d)", text.Shown(id), done+1, total)
		},
	}
}
