package cluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
)

// maxBranches keeps a mistyped --count from filling all nodes.
const maxBranches = 1000

func newBranchCommand(o *operator) *cobra.Command {
	var name string
	var count int
	var flags restoreFlags
	var sameRandomness bool
	c := &cobra.Command{
		Use:   "branch CHECKPOINT --as NAME",
		Short: "Start a checkpoint as a new cluster, beside its original",
		Long: `Start a checkpoint as a new cluster. The original is not disturbed, and may be
running. The branch has its own memory, disks and networks, and its guests keep
their addresses. So the original must have no uplink, bridge or adopted guest.

With --count N, the branches are NAME-1 to NAME-N. They start one after the
other. If one fails, those before it keep running.

A branch is a cluster like any other, but begins without policies for automatic
checkpoints and recovery. Branches of one checkpoint on one node share their
memory until they write to it, unless it is anonymous or has huge pages. Guests
with a vmgenid device learn that they are copies, and Linux then draws new
random numbers. Remove a branch with "fermata down".

For --on, --step-clock, --any-cpu-vendor, --lazy and --eager, see "fermata
restart --help".`,
		Example: `  fermata branch sim@7 --as trial
  fermata branch sim@7 --as trial --count 8 --on node[3-4]`,
		Args:              verb.Names("CHECKPOINT"),
		ValidArgsFunction: o.completeCheckpoints,
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if _, err := checkpointid.Parse(args[0]); err != nil {
			return err
		}
		names, err := branchNames(name, count, c.Flags().Changed("count"))
		if err != nil {
			return err
		}
		w, err := flags.value()
		if err != nil {
			return err
		}
		if err := control.Provide(c.Context(), o.Operator); err != nil {
			return err
		}
		o.Env.OnInterrupt("the branch that is starting is abandoned, and all other guests keep running")
		return o.Call(c.Context(), "branch "+args[0], func(conn *remote.Conn) error {
			return o.branch(c.Context(), conn, names, &api.BranchRequest{
				CheckpointId: args[0], On: w.guests, Nodes: w.nodes, StepClock: flags.stepClock, Disks: w.disks,
				Memory: w.memory, SameRandomness: sameRandomness, AnyCpuVendor: flags.anyVendor,
			})
		})
	}
	c.Flags().StringVar(&name, "as", "", "`NAME` of the new cluster")
	c.Flags().IntVar(&count, "count", 0, "start `N` branches, with numbered names")
	c.Flags().BoolVar(&sameRandomness, "same-randomness", false, "do not tell the guests that they are copies")
	flags.add(c, o)
	if err := c.MarkFlagRequired("as"); err != nil {
		panic(err) // the flag is defined above
	}
	return o.Follows(c)
}

// branchNames returns the names of the new clusters. With --count, they are numbered even if there is only one, so
// that scripts need no special case.
func branchNames(name string, count int, numbered bool) ([]string, error) {
	switch {
	case name == "":
		return nil, app.Usagef("--as is empty")
	case !numbered:
		return []string{name}, nil
	case count < 1 || count > maxBranches:
		return nil, app.Usagef("--count %d: want 1 to %d", count, maxBranches)
	}
	names := make([]string, count)
	for i := range names {
		names[i] = name + "-" + strconv.Itoa(i+1)
	}
	return names, nil
}

// branch sends req with each of the names, until one fails. It prints the branches that run.
func (o *operator) branch(ctx context.Context, conn *remote.Conn, names []string, req *api.BranchRequest) error {
	var all view.Branches
	for _, name := range names {
		req.Name = name
		event, err := o.Follow(ctx, remote.Request(conn.Branch, req))
		if err == nil && event.GetRestart() == nil {
			err = verb.WrongResult(event)
		}
		if err != nil && len(all.Branches) > 0 {
			return errors.Join(fmt.Errorf("%s: %w", name, err), o.Print(all))
		}
		if err != nil {
			return err
		}
		all.Branches = append(all.Branches, view.Branch{Cluster: name, Restart: view.OfRestartReport(event.GetRestart())})
	}
	return o.Print(all)
}
