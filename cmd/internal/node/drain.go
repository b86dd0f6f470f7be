package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const withinText = `All clusters are saved and stopped at once, and restart elsewhere if there is
room. Otherwise they are waiting, and restart by themselves when there is. Jobs
are requeued, and adopted guests are left to their owner. If the repository may
be too slow, a cluster goes to the tier of a node that stays, and is reported as
not durable until that has drained. A warning comes early if neither seems to be
fast enough. An automatic checkpoint in progress ends first if it may save more
than a new one. A cluster that is not saved in time keeps running.`

func newDrainCommand(o *operator) *cobra.Command {
	var d drain
	c := o.onNodes(&cobra.Command{
		Use:   "drain NODE...",
		Short: "Move all clusters off nodes",
		Long: `Cordon the nodes, and move their clusters to other nodes, one after the other.
Each cluster takes a final checkpoint, and is then restarted as a whole from it.
Its old guests stay paused until the restart is verified, so no work is
repeated; if that could not be ensured, the report says why it was not final.
Parts of other clusters in the nodes' tiers are handed on.

A cluster that cannot move keeps running. The report says why, and the exit
status is 6 (busy). After an interrupt, the nodes stay cordoned.

Give --within if the nodes will be gone after that time.
` + withinText,
		Example: `  fermata node drain node1 --reason "new kernel"
  fermata node drain 'cn[001-004]' --within 2m`,
	}, func(ctx context.Context, conn *remote.Conn, nodes nodeList) error {
		d.operator, d.conn = o, conn
		return d.run(ctx, nodes)
	})
	c.Flags().StringVar(&d.reason, "reason", "", "`text` to show with the node")
	c.Flags().DurationVar(&d.within, "within", 0, "`time` until the nodes are gone, such as 2m")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if c.Flags().Changed("within") {
			return checkWithin(d.within)
		}
		return nil
	}
	return o.Confirms(o.Follows(c), func(args []string) string {
		return "this restarts every cluster that has guests on node " + strings.Join(args, ",")
	})
}

func checkWithin(within time.Duration) error {
	if within < time.Second || within > 24*time.Hour {
		return app.Usagef("--within %s: want a time from 1s to 24h", within)
	}
	return nil
}

// drain is one run of that command.
type drain struct {
	*operator
	conn   *remote.Conn
	reason string
	within time.Duration // 0: there is no hurry
}

func (d drain) run(ctx context.Context, nodes nodeList) error {
	d.Env.OnInterrupt("the nodes stay cordoned, no further cluster is saved or moved, " +
		"and a restart that has ended guests is completed")
	deadline := time.Now().Add(d.within)
	// No cluster must move to a node that is drained next. A single drain cordons its own node in time.
	others := nodes.names[1:]
	if d.within > 0 && len(others) > 0 {
		others = nodes.names
	}
	for _, name := range others {
		req := &api.CordonNodeRequest{Name: name, Cordoned: true, Reason: d.reason}
		if _, err := d.conn.CordonNode(ctx, req); err != nil {
			return fmt.Errorf("cordon %s: %w", name, err)
		}
	}
	one := func(name string) (*api.Event, error) { return d.Follow(ctx, d.request(name, deadline)) }
	if d.within > 0 && len(nodes.names) > 1 {
		one = d.together(ctx, nodes.names, deadline)
	}
	var stuck error
	err := printEach(ctx, d.operator, nodes, func(name string) (view.Drain, error) {
		event, err := one(name)
		if err == nil && event.GetDrain() == nil {
			err = verb.WrongResult(event)
		}
		if err == nil && d.within > 0 && event.GetDrain().GetWithinMs() == 0 {
			d.Env.Notice("warning: the coordinator is too old for --within, and has drained node %s without it", name)
		}
		stuck = cmp.Or(stuck, problemOf(event.GetDrain()))
		return view.OfDrain(event.GetDrain()), err
	})
	return cmp.Or(err, stuck)
}

func (d drain) request(name string, deadline time.Time) remote.Operation {
	req := &api.DrainNodeRequest{Name: name, Reason: d.reason}
	if d.within > 0 {
		req.WithinMs = millisUntil(deadline)
	}
	return remote.Request(d.conn.DrainNode, req)
}

func millisUntil(deadline time.Time) uint64 {
	return uint64(max(time.Until(deadline).Milliseconds(), 1))
}

// together drains all nodes at once, and returns the function that has their results. Of the progress, it shows only
// the warnings.
func (d drain) together(ctx context.Context, names []string, deadline time.Time) func(string) (*api.Event, error) {
	results, errs := make([]*api.Event, len(names)), make([]error, len(names))
	d.Env.Notice("draining %d nodes at once", len(names))
	var drains sync.WaitGroup
	var noticing sync.Mutex
	for i, name := range names {
		drains.Go(func() {
			results[i], errs[i] = d.request(name, deadline).Await(ctx, func(e *api.Event) {
				if strings.HasPrefix(e.GetText(), api.WorkAtRisk) {
					noticing.Lock()
					defer noticing.Unlock()
					d.Env.Notice("warning: node %s: %s", name, text.Shown(e.GetText()))
				}
			})
		})
	}
	drains.Wait()
	return func(name string) (*api.Event, error) {
		i := slices.Index(names, name)
		return results[i], errs[i]
	}
}

// problemOf returns the error for a report in which work still depends on the node. report may be nil.
func problemOf(report *api.DrainReport) error {
	const hint = "remove that cause, and drain the node again"
	for _, c := range report.GetClusters() {
		if c.GetProblem() != "" {
			return fault.WithHint(fault.New(fault.Busy, "cluster %s was not moved: %s", c.GetName(), c.GetProblem()), hint)
		}
	}
	for _, c := range report.GetParts() {
		if c.GetProblem() != "" && report.GetWithinMs() > 0 { // without a deadline, the node can stay until they drain
			return fault.WithHint(fault.New(fault.Busy, "cluster %s: %s", c.GetName(), c.GetProblem()), hint)
		}
	}
	return nil
}
