package cluster

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
)

func newRestartCommand(o *operator) *cobra.Command {
	return newPutBackCommand(o, &cobra.Command{
		Use:   "restart CLUSTER",
		Short: "Restart a stopped cluster from a checkpoint",
		Long: `Restart a stopped cluster from a checkpoint, on any nodes with enough resources.
--from takes the ID of a checkpoint (demo@7), its epoch (7) or latest. With
latest, Fermata skips damaged checkpoints and uses the newest intact one.

First, Fermata checks the free memory, the QEMU version and the disk images on
the nodes. It verifies each page as it loads it. --dry-run makes the same checks
and reads every page of the checkpoint, but starts no guest.

--on takes two kinds of entries: GUEST=NODE puts one guest on one node, and a
plain NODE restricts the whole cluster to the nodes listed in this way.

The clocks of the guests continue from the time of the checkpoint. With
--step-clock, Fermata sets the real-time clocks of all guests to the current
time before any network traffic flows. This needs QEMU's guest agent
(guest_agent: true in the specification). Without it, let chrony or phc2sys
correct the clock in the guest. Monotonic clocks continue without a jump. There
are two exceptions. Under TCG, after a rollback in place, the TSC of a vCPU
jumps if that vCPU comes online or starts nested guests. KVM may ignore a
restored TSC that is within a second of the vCPU's present one.

` + vendorHelp + "\n\n" + memoryHelp + "\n\n" + loadingHelp,
		Example: `  fermata restart demo
  fermata restart demo --from demo@7 --dry-run
  fermata restart demo --on a=node3,b=node4
  fermata restart demo --on node3 --on node4`,
	}, false)
}

func newRollbackCommand(o *operator) *cobra.Command {
	return newPutBackCommand(o, &cobra.Command{
		Use:   "rollback CLUSTER",
		Short: "Roll a running cluster back to a checkpoint",
		Long: `Roll a cluster back to a checkpoint, even while it is running. Everything that
its guests did since the checkpoint is lost.

Fermata first checks the nodes and reads every page of the checkpoint, unless it
has done so in the last ten minutes. If a check fails, the guests keep running.
Where it can, it then keeps their QEMU processes, and puts back only what has
changed. With --lazy, it reads only that for these guests.

For the other flags, see "fermata restart --help".`,
		Example: `  fermata rollback demo
  fermata rollback demo --from 7 --dry-run`,
	}, true)
}

// newPutBackCommand adds arguments, flags and code to c, which is "restart" or "rollback".
// The two differ only in their texts, in one field of the request, and in that a rollback
// asks for confirmation.
func newPutBackCommand(o *operator, c *cobra.Command, rollback bool) *cobra.Command {
	var from string
	var flags restoreFlags
	var dryRun bool
	c.Args = verb.Names("CLUSTER")
	c.ValidArgsFunction = o.completeClusters
	c.RunE = func(cmd *cobra.Command, args []string) error {
		w, err := flags.value()
		if err != nil {
			return err
		}
		if err := checkFrom(args[0], from); err != nil {
			return err
		}
		req := &api.RestartRequest{
			Cluster: args[0], From: from, On: w.guests, Nodes: w.nodes, DryRun: dryRun, Rollback: rollback, StepClock: flags.stepClock,
			Disks: w.disks, Memory: w.memory, AnyCpuVendor: flags.anyVendor,
		}
		if !dryRun {
			if err := control.Provide(cmd.Context(), o.Operator); err != nil {
				return err
			}
		}
		o.Env.OnInterrupt("the " + cmd.Name() + " is abandoned, and guests that run already keep running")
		return o.putBack(cmd.Context(), cmd.Name()+" "+args[0], req)
	}
	c.Flags().StringVar(&from, "from", "latest", "`checkpoint` ID or epoch")
	flags.add(c, o)
	c.Flags().BoolVar(&dryRun, "dry-run", false, "check everything and show the placement only")
	if err := c.RegisterFlagCompletionFunc("from", o.completeFrom); err != nil {
		panic(err) // the flag is defined above
	}
	return o.Confirms(o.Follows(c), func(args []string) string {
		if !rollback || dryRun {
			return ""
		}
		return "this rolls cluster " + args[0] + " back to checkpoint " + from + ", and everything that its guests did since is lost"
	})
}

// putBack sends the request for a restart or a rollback, follows it and prints the result.
func (o *operator) putBack(ctx context.Context, do string, req *api.RestartRequest) error {
	return o.Call(ctx, do, func(conn *remote.Conn) error {
		event, err := o.Follow(ctx, remote.Request(conn.Restart, req))
		if err != nil {
			return err
		}
		if event.GetRestart() == nil {
			return verb.WrongResult(event)
		}
		doc := view.OfRestartReport(event.GetRestart())
		doc.Ports = o.ports().Restarted(ctx, conn, req, event.GetRestart())
		return o.Print(doc)
	})
}

// checkFrom returns an error if the value of --from cannot be a checkpoint of the cluster.
func checkFrom(cluster, from string) error {
	if _, epoch := checkpointid.ParseEpoch(from); epoch || from == "latest" {
		return nil
	}
	of, err := checkpointid.Parse(from)
	if err != nil {
		return app.Usagef("--from %q: want CLUSTER@EPOCH, EPOCH or latest", from)
	}
	if of.Cluster != cluster {
		return app.Usagef("--from %s: this is a checkpoint of cluster %s, not of %s", from, of.Cluster, cluster)
	}
	return nil
}
