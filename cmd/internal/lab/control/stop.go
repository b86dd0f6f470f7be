package control

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// stopBudget limits the wait for the lab's end. The lab kills each group of daemons that takes a fraction of that.
const stopBudget = 2 * time.Minute

func newStopCommand(op *verb.Operator) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "stop",
		Short: "Stop your lab and its guests, and keep the checkpoints",
		Long: `Stop your lab. Its guests end at once, and all that they did since their newest
checkpoint is lost. So if a cluster has guests, the command asks first. Without
a terminal, it refuses unless you give --yes.

Clusters and checkpoints stay, and "fermata restart" brings a cluster back. The
command also removes what a killed lab has left running or in memory.`,
		Example: "  fermata checkpoint sim && fermata lab stop --yes",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return withOwn(c.Context(), op, "stop your lab", func(o own) error {
				if err := o.stop(c.Context(), yes); err != nil {
					return err
				}
				return o.printStatus(c.Context())
			})
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "end running guests without asking")
	return op.Reads(c)
}

func (o own) stop(ctx context.Context, yes bool) (err error) {
	if state, _, err := o.Look(); err != nil || state == ownlab.Absent {
		return err
	}
	turn, err := o.takeTurn(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, turn.Close()) }()
	state, pid, err := o.Look()
	if err == nil && state == ownlab.Running {
		err = o.stopClusters(ctx, yes)
	}
	if err == nil && state != ownlab.Stopped {
		o.Env.OnInterrupt("your lab goes on stopping")
		err = o.end(ctx, pid)
	}
	if err != nil {
		return err
	}
	return lab.Clear(ctx, o.Dir)
}

// stopClusters asks before it ends guests. The lab's end would do that as well, but the coordinator would take it for a
// failure.
func (o own) stopClusters(ctx context.Context, yes bool) error {
	var active []string
	unknown := o.call(ctx, func(conn *remote.Conn) (err error) {
		active, err = activeClusters(ctx, conn)
		return err
	})
	what := "this ends the guests of " + strings.Join(active, ", ")
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case unknown != nil:
		what = fmt.Sprintf("the lab does not tell whether it has guests (%s); this ends any", text.OneLine(unknown))
	case len(active) == 0:
		return nil
	}
	what += ", and everything since their newest checkpoint is lost"
	if !yes && !o.Env.Asks {
		return fault.WithHint(fault.New(fault.Busy, "%s", what), "take a checkpoint if you need one, and give --yes")
	} else if !yes {
		if err := o.Env.Confirm(ctx, what); err != nil {
			return err
		}
	}
	o.Env.OnInterrupt("your lab keeps running, and so do guests that have not ended yet")
	for _, name := range active {
		if err := o.call(ctx, func(conn *remote.Conn) error {
			_, err := conn.Client.Stop(ctx, name)
			return err
		}); ctx.Err() != nil {
			return context.Cause(ctx)
		} else if err != nil {
			o.Env.Notice("warning: cluster %s ends with the lab, but is not stopped: %s", name, text.OneLine(err))
		}
	}
	return nil
}

// end tells the lab's process to end, and waits for that.
func (o own) end(ctx context.Context, pid int) error {
	if err := lab.Terminate(pid, o.Dir); err != nil {
		if state, _, _ := o.Look(); state != ownlab.Stopped { // it may just have ended by itself
			return err
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, stopBudget, fault.WithHint(
		fault.New(fault.Unavailable, "process %d has not ended within %s", pid, stopBudget),
		"kill it, and repeat the command"))
	defer cancel()
	return wait.Until(ctx, poll, func() (bool, error) {
		state, _, err := o.Look()
		return state == ownlab.Stopped, err
	})
}
