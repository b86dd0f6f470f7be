package cluster

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/publish/keeper"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/teardown"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

func newClusterCommand(o *operator) *cobra.Command {
	return verb.Group("cluster", "Create, start, show and stop clusters",
		newClusterCheckCommand(o),
		newClusterCreateCommand(o),
		newClusterListCommand(o),
		newClusterShowCommand(o),
		newClusterPortsCommand(o),
		newClusterStartCommand(o),
		newClusterWaitCommand(o),
		newClusterStopCommand(o),
		newClusterDeleteCommand(o),
		newClusterConsoleCommand(o),
		newClusterScreenshotCommand(o),
		newClusterPolicyCommand(o),
	)
}

func newClusterCreateCommand(o *operator) *cobra.Command {
	var files upspec.Files
	var ports keeper.Choice
	c := &cobra.Command{
		Use:   "create -f FILE",
		Short: "Register a cluster without starting it",
		Long: `Register the cluster that a specification describes, without starting it.

The command first checks the specification on this machine and reports every
problem with its line. Relative paths are relative to the specification file.
FILE may also be a Compose file, as for "fermata up".`,
		Example: `  fermata cluster create -f configs/cluster.yaml
  generate-spec | fermata cluster create -f -`,
		Args: noBareFile,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := files.Read(c.Context(), o.Env, "")
			if err != nil {
				return err
			}
			warnOfFiles(c.Context(), o.Env, s)
			data, err := o.toSend(c.Context(), &files, s, ports)
			if err != nil {
				return err
			}
			if err := control.Provide(c.Context(), o.Operator); err != nil {
				return err
			}
			return o.Call(c.Context(), "create cluster "+s.Name, func(conn *remote.Conn) error {
				cluster, err := conn.CreateCluster(c.Context(), &api.CreateClusterRequest{SpecYaml: data})
				if err != nil {
					return err
				}
				return o.Print(view.OfCluster(cluster))
			})
		},
	}
	verb.FileFlags(c.Flags(), &files)
	addPortsFlag(c, &ports)
	verb.Require(c, "file")
	return o.Reads(c)
}

func newClusterListCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:     "list",
		Short:   "List clusters",
		Example: "  fermata cluster list\n  fermata cluster list -o json | jq -r '.clusters[].name'",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.Call(c.Context(), "list clusters", func(conn *remote.Conn) error {
				reply, err := conn.ListClusters(c.Context(), &api.ListClustersRequest{})
				if err != nil {
					return err
				}
				return o.Print(view.OfClusters(reply))
			})
		},
	})
}

func newClusterShowCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:               "show CLUSTER",
		Short:             "Show a cluster, its guests and their NICs",
		Example:           "  fermata cluster show demo\n  fermata cluster show demo -o yaml",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "show cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				return o.printWithPorts(cluster, o.ports().Open(c.Context(), cluster))
			})
		},
	})
}

func newClusterStartCommand(o *operator) *cobra.Command {
	var on []string
	var loading loadingFlags
	c := &cobra.Command{
		Use:   "start CLUSTER",
		Short: "Start a cluster by booting every guest from scratch",
		Long:  "Start a cluster by booting every guest from scratch.\n\n" + loadingHelp,
		Example: `  fermata cluster start demo
  fermata cluster start demo --on a=node1,b=node2`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			where, err := parseOn(on)
			if err != nil {
				return err
			}
			if len(where.nodes) > 0 {
				return app.Usagef("--on %s: want GUEST=NODE; only restart and rollback take a plain NODE", where.nodes[0])
			}
			disks, err := loading.value()
			if err != nil {
				return err
			}
			if err := control.Provide(c.Context(), o.Operator); err != nil {
				return err
			}
			ctx := c.Context()
			o.Env.OnInterrupt("the start is abandoned, and guests that run already keep running")
			return o.Call(ctx, "start cluster "+args[0], func(conn *remote.Conn) error {
				o.mentionCheckpoints(ctx, conn, args[0])
				req := &api.StartClusterRequest{Name: args[0], On: where.guests, Disks: disks}
				event, err := o.Follow(ctx, remote.Request(conn.StartCluster, req))
				if started := event.GetCluster(); err == nil && started != nil {
					return o.printWithPorts(started, o.ports().Started(ctx, started))
				}
				return o.printChanged(event, err)
			})
		},
	}
	c.Flags().StringArrayVar(&on, "on", nil, "run a guest on a node: `GUEST=NODE`[,…]")
	loading.add(c)
	return o.Follows(c)
}

// mentionBudget limits the delay that mentionCheckpoints may cause.
const mentionBudget = 2 * time.Second

// mentionCheckpoints prints a notice if the cluster, which is about to boot from scratch,
// could be restarted from a checkpoint instead.
func (o *operator) mentionCheckpoints(ctx context.Context, conn *remote.Conn, cluster string) {
	ctx, cancel := context.WithTimeout(ctx, mentionBudget)
	defer cancel()
	reply, err := conn.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: cluster})
	if err != nil || len(reply.GetCheckpoints()) == 0 {
		return
	}
	newest := slices.MaxFunc(reply.GetCheckpoints(), func(a, b *api.Checkpoint) int { return cmp.Compare(a.GetEpoch(), b.GetEpoch()) })
	if newest.GetLevel() == api.LevelTransient {
		o.Env.Notice("the guests boot from scratch; the newest checkpoint, %s, stays only if it can be drained first",
			newest.GetId())
		return
	}
	o.Env.Notice("the guests boot from scratch; to continue from the newest checkpoint, %s, use \"fermata restart %s\" instead",
		newest.GetId(), cluster)
}

func newClusterStopCommand(o *operator) *cobra.Command {
	var orderly shutdownFlags
	c := &cobra.Command{
		Use:   "stop CLUSTER",
		Short: "Stop every guest of a cluster and keep its checkpoints",
		Long: `Stop every guest of a cluster and keep its checkpoints. Its newest transient
checkpoint is drained afterwards. Before you power nodes off, see in
"fermata cluster show" that nothing is left to drain.

` + shutdownHelp,
		Example:           "  fermata cluster stop demo",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			if err := orderly.check(c); err != nil {
				return err
			}
			o.Env.OnInterrupt("the stop is abandoned, and guests that have not ended yet keep running")
			return o.Call(c.Context(), "stop cluster "+args[0], func(conn *remote.Conn) error {
				return orderly.before(c.Context(), o, conn, args[0], func(ctx context.Context) error {
					req := &api.StopClusterRequest{Name: args[0]}
					event, err := o.Follow(ctx, remote.Request(conn.StopCluster, req))
					if err == nil {
						o.ports().Stopped(ctx, args[0])
					}
					return o.printChanged(event, err)
				})
			})
		},
	}
	orderly.add(c)
	return o.Confirms(o.Follows(c), func(args []string) string {
		return "this ends every guest of cluster " + args[0] + ", and everything since its newest checkpoint is lost"
	})
}

// printChanged prints the result of an operation that returns its cluster.
func (o *operator) printChanged(event *api.Event, err error) error {
	if err != nil {
		return err
	}
	if event.GetCluster() == nil {
		return verb.WrongResult(event)
	}
	return o.Print(view.OfCluster(event.GetCluster()))
}

func (o *operator) printWithPorts(c *api.Cluster, open []view.Port) error {
	doc := view.OfCluster(c)
	doc.Ports = open
	return o.Print(doc)
}

// drainBudget replaces the usual limit of a call that waits for a drain. The coordinator ends one that stalls.
const drainBudget = 24 * time.Hour

// deleteCluster deletes a cluster, and says so if that has to wait for a drain. It also returns the cluster as it was.
func (o *operator) deleteCluster(
	ctx context.Context, conn *remote.Conn, name string, force bool,
) (was *api.Cluster, dropped []string, err error) {
	was, _ = conn.GetCluster(ctx, &api.GetClusterRequest{Name: name}) // the deletion meets the error again
	id := cmp.Or(was.GetTier().GetNewestId(), was.GetTier().GetDrainingId())
	if id != "" && was.GetState() != api.ClusterState_CLUSTER_STATE_RUNNING {
		o.Env.Notice("waiting for the drain of %s", text.Shown(id))
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, drainBudget)
		defer cancel()
	}
	reply, err := conn.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: name, Force: force})
	return was, reply.GetDropped(), err
}

func newClusterDeleteCommand(o *operator) *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "delete CLUSTER",
		Short: "Delete a stopped cluster and keep its checkpoints",
		Long: `Delete a stopped cluster and keep its checkpoints. Its newest transient
checkpoint is drained first. If that fails, the cluster stays. --force waits
at most 20 s for the drain, and then deletes the cluster in any case.

The command warns of guests that may remain on a node that is cut off. Nothing
ends them afterwards. "fermata down" keeps the cluster in that case.`,
		Example:           "  fermata cluster stop demo\n  fermata cluster delete demo",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "delete cluster "+args[0], func(conn *remote.Conn) error {
				was, dropped, err := o.deleteCluster(c.Context(), conn, args[0], force)
				if err != nil {
					return err
				}
				left := teardown.Unconfirmed(was)
				if len(left) > 0 {
					o.Env.Notice("warning: these guests may still run, and nothing ends them now: %s; "+
						"power their nodes off", text.Shown(strings.Join(left, ", ")))
				}
				return o.Print(view.Deleted{Deleted: args[0], Dropped: dropped, Unconfirmed: left})
			})
		},
	}
	c.Flags().BoolVar(&force, "force", false, "give up undrained transient checkpoints")
	return o.Confirms(o.Reads(c), func(args []string) string {
		if force {
			return "this deletes cluster " + args[0] + " and the transient checkpoints that cannot be drained"
		}
		return "this deletes cluster " + args[0] + " but keeps its checkpoints"
	})
}
