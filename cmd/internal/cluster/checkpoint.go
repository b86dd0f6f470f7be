package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/typed"
)

// cutAuto is the value of --cut that lets the coordinator choose the cut.
const cutAuto = "auto"

// The values of --then.
const thenRun, thenStop = "run", "stop"

func newCheckpointCommand(o *operator) *cobra.Command {
	var req api.CheckpointRequest
	var mode, cut, finishBy, then string
	var waits bool
	c := &cobra.Command{
		Use:   "checkpoint CLUSTER",
		Short: "Take a checkpoint of a running cluster",
		Long: `Take a checkpoint of a running cluster and wait until it is durable. The guests
pause for milliseconds only. An interrupt aborts the checkpoint unless it is
already committed, and the command reports which of the two happened. Either
way, the guests keep running, unless --then stop has begun to end them.

--mode selects how memory is captured:
  live  write-protect it during the pause and store it while the guest runs
  stop  copy it during the pause
  auto  live where possible, otherwise stop; the report says why. Memory that
        the guest rewrites at full speed may be copied during the pause

Live capture is impossible for some guests, for example those with a device that
writes to memory without QEMU's knowledge. --mode live refuses such guests and
says what to change.

--cut selects when the guests are paused:
  coloured  each guest on its own; Fermata marks the frames between guests, so
            it knows which of them belong to the checkpoint
  barrier   all guests at the same time; the slowest node then determines the
            pause of all; required if the guests also communicate over networks
            that Fermata does not switch
  auto      barrier if a guest was adopted or is on a bridge, otherwise coloured

--finish-by is a time such as 2026-03-01T12:00:00Z, or a duration from now such
as 90s. A time without a zone is local. If earlier checkpoints suggest that this
one may not be durable by then, it is not begun, and the exit status is 12.

--transient returns as soon as the checkpoint is in the tiers of two nodes. If
they cannot take it, it is a stable one, and the report says why. With --label,
its drain begins at once, so that newer ones do not replace it.

--then stop takes a final checkpoint: all guests are paused at once, stay paused
until it is committed, and are then ended. So a restart repeats no work, and
storing has all processors. After any failure, at the time of --finish-by, or
after five minutes without progress, the guests run on instead. If they have run
after the cut, the report says that it was not final, and the exit status is 11.

With --wait=false, the command prints the operation as soon as it has begun.
Give its ID to "fermata operations wait".`,
		Example: `  fermata checkpoint demo
  fermata checkpoint demo --label before-upgrade -o json
  fermata checkpoint demo --mode live --audit
  fermata checkpoint demo --then stop`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			req.Cluster = args[0]
			if err := coordinator.CheckLabel(req.Label); err != nil {
				return app.Usagef("--%w", err)
			}
			m, err := round.ParseMode(mode)
			if err != nil {
				return app.Usagef("--mode %s: want auto, live or stop", mode)
			}
			req.Mode = api.CaptureModeOf(m)
			if err := (round.Options{Mode: m, Full: req.Full, Audit: req.Audit}).Check(); err != nil {
				return app.Usage(err)
			}
			if cut != cutAuto {
				kind, err := round.ParseCut(cut)
				if err != nil {
					return app.Usagef("--cut %s: want %s, coloured or barrier", cut, cutAuto)
				}
				req.Cut = api.CutOf(kind).Enum()
			}
			switch req.ThenStop = then == thenStop; {
			case !req.ThenStop && then != thenRun:
				return app.Usagef("--then %s: want %s or %s", then, thenRun, thenStop)
			case req.ThenStop && !waits:
				return app.Usagef("--then stop excludes --wait=false, because only its report says whether it was final")
			case req.ThenStop && req.Cut != nil && req.GetCut() != api.CutOf(round.CutBarrier):
				return app.Usagef("--then stop pauses all guests at once, so it excludes --cut %s", cut)
			}
			if req.FinishByUnixNs, err = parseDeadline(finishBy, time.Now()); err != nil {
				return err
			}
			if req.DiscardChannels {
				o.Env.Notice("warning: --discard-channels: a restart from this checkpoint loses the frames that were in flight")
			}
			if !waits {
				return o.beginCheckpoint(c.Context(), &req)
			}
			guests := "the guests keep running"
			if req.ThenStop {
				guests += ", unless it is too late for that"
			}
			o.Env.OnInterrupt("asking the coordinator to abort the checkpoint; " + guests)
			return o.takeCheckpoint(c.Context(), &req)
		},
	}
	c.Flags().StringVar(&req.Label, "label", "", "`text` to store with the checkpoint")
	c.Flags().StringVar(&mode, "mode", round.ModeAuto.String(), "capture: auto, live or stop")
	c.Flags().StringVar(&cut, "cut", cutAuto, "auto, coloured or barrier")
	c.Flags().BoolVar(&req.Full, "full", false, "read all memory, not only changed pages")
	c.Flags().BoolVar(&req.Audit, "audit", false, "read all memory to verify change tracking")
	c.Flags().BoolVar(&req.Transient, "transient", false, "store it only in the tiers of the nodes")
	c.Flags().StringVar(&finishBy, "finish-by", "", "`time` by which it must be durable")
	c.Flags().StringVar(&then, "then", thenRun, "afterwards: run or stop")
	verb.Complete(c, "then", []string{thenRun, thenStop})
	c.Flags().BoolVar(&waits, "wait", true, "wait until it is durable")
	c.Flags().BoolVar(&req.DiscardChannels, "discard-channels", false, "omit frames in flight, to show that tests notice it")
	if err := c.Flags().MarkHidden("discard-channels"); err != nil {
		panic(err) // the flag is defined above
	}
	return o.Follows(c)
}

// parseDeadline converts the value of --finish-by to nanoseconds since 1970, or to 0 if it is empty.
func parseDeadline(value string, now time.Time) (int64, error) {
	if value == "" {
		return 0, nil
	}
	at, err := typed.Time(value, now)
	if err != nil {
		return 0, app.Usagef("--finish-by: %w", err)
	}
	if at.Year() <= 1970 || at.Year() > 2200 { // nanoseconds last until 2262
		return 0, app.Usagef("--finish-by %s: want a time between the years 1971 and 2200", value)
	}
	return at.UnixNano(), nil
}

func (o *operator) beginCheckpoint(ctx context.Context, req *api.CheckpointRequest) error {
	return o.Call(ctx, "checkpoint "+req.GetCluster(), func(conn *remote.Conn) error {
		op, err := conn.BeginCheckpoint(ctx, req)
		if err != nil {
			return err
		}
		return o.Print(view.OfOperation(op))
	})
}

func (o *operator) takeCheckpoint(ctx context.Context, req *api.CheckpointRequest) error {
	return o.Call(ctx, "checkpoint "+req.GetCluster(), func(conn *remote.Conn) error {
		call, end := cancelling(ctx, conn, req.GetCluster())
		defer end()
		event, err := o.Follow(call, remote.Request(conn.TakeCheckpoint, req))
		if interrupted := ctx.Err() != nil; interrupted && fault.ClassOf(err) == fault.Aborted {
			return fmt.Errorf("%w; the checkpoint was aborted, and the guests keep running", app.ErrInterrupted)
		} else if interrupted && err == nil {
			o.Env.Notice("the checkpoint was committed before it could be aborted")
		}
		if err != nil {
			return err
		}
		return cmp.Or(o.printCheckpoint(event), notFinal(req, event.GetCheckpoint()))
	})
}

// notFinal returns an error if a checkpoint was to be final, and is not.
func notFinal(req *api.CheckpointRequest, taken *api.Checkpoint) error {
	if !req.GetThenStop() || taken.GetFinal() {
		return nil
	}
	guests, hint := "the guests have ended", "fermata restart "+req.GetCluster()+" goes on from it"
	if !taken.GetStopped() {
		guests, hint = "the cluster was not stopped", "the checkpoint is kept; try again"
	}
	return fault.WithHint(fault.New(fault.Aborted, "%s was taken, but is not final, and %s: %s", taken.GetId(), guests,
		cmp.Or(taken.GetNotFinal(), "the coordinator is too old for --then stop")), hint)
}

func (o *operator) printCheckpoint(result *api.Event) error {
	if result.GetCheckpoint() == nil {
		return verb.WrongResult(result)
	}
	return o.Print(view.OfCheckpoint(result.GetCheckpoint()))
}

// cancelBudget limits the time to ask the coordinator to abort a checkpoint. If the
// coordinator answers that no checkpoint is in progress, the result of the call must arrive
// in the same time.
const cancelBudget = 5 * time.Second

// cancelling returns the context for a call that takes a checkpoint. When ctx ends, it asks
// the coordinator to abort the round but keeps the call open, so that the call can report how
// the round ended. It cancels the call only if the coordinator cannot be asked.
func cancelling(ctx context.Context, conn api.OperatorClient, cluster string) (_ context.Context, end func()) {
	call, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		asking, cancel := context.WithTimeout(call, cancelBudget)
		defer cancel()
		_, err := conn.CancelCheckpoint(asking, &api.CancelCheckpointRequest{Cluster: cluster})
		if fault.ClassOf(err) == fault.NotFound { // the round has not begun, or has just ended
			<-asking.Done()
		}
		if err != nil {
			giveUp()
		}
	})
	return call, func() {
		stop()
		giveUp()
	}
}

// newCheckpointsCommand returns the group "checkpoints". others are commands that access the
// repository directly; the rest ask the coordinator.
func newCheckpointsCommand(o *operator, others []*cobra.Command) *cobra.Command {
	group := verb.Group("checkpoints", "List, verify, compare, export, import and delete checkpoints",
		newCheckpointsListCommand(o),
		newCheckpointsShowCommand(o),
		newCheckpointsVerifyCommand(o),
		newCheckpointsDeleteCommand(o),
		newCheckpointsDrainCommand(o),
	)
	group.AddCommand(others...)
	return group
}

func newCheckpointsListCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "list [CLUSTER]",
		Short: "List checkpoints of one cluster or of all, oldest first",
		Example: `  fermata checkpoints list
  fermata checkpoints list demo -o json`,
		Args:              verb.Names("[CLUSTER]"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			req, do := &api.ListCheckpointsRequest{}, "list checkpoints"
			if len(args) > 0 {
				req.Cluster, do = args[0], "list checkpoints of "+args[0]
			}
			return o.Call(c.Context(), do, func(conn *remote.Conn) error {
				reply, err := conn.ListCheckpoints(c.Context(), req)
				if err != nil {
					return err
				}
				return o.Print(view.OfCheckpoints(reply))
			})
		},
	})
}

func newCheckpointsShowCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "show ID",
		Short: "Show a checkpoint and a breakdown of each guest's pause",
		Example: `  fermata checkpoints show demo@7
  fermata checkpoints show demo@7 -o json | jq '.guests[].pause_ms'`,
		Args:              verb.CheckpointID,
		ValidArgsFunction: o.completeCheckpoints,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "show checkpoint "+args[0], func(conn *remote.Conn) error {
				checkpoint, err := conn.GetCheckpoint(c.Context(), &api.GetCheckpointRequest{Id: args[0]})
				if err != nil {
					return err
				}
				return o.Print(view.OfCheckpoint(checkpoint))
			})
		},
	})
}

func newCheckpointsVerifyCommand(o *operator) *cobra.Command {
	return o.Follows(&cobra.Command{
		Use:   "verify ID",
		Short: "Read back and verify every byte of a checkpoint",
		Long: `Read back and verify every byte of a checkpoint. If data is damaged, the report
lists the affected guests, and the exit status is 10 (corrupt).`,
		Example:           "  fermata checkpoints verify demo@7",
		Args:              verb.CheckpointID,
		ValidArgsFunction: o.completeCheckpoints,
		RunE: func(c *cobra.Command, args []string) error {
			ctx := c.Context()
			o.Env.OnInterrupt("the verification is abandoned, and the guests keep running")
			return o.Call(ctx, "verify checkpoint "+args[0], func(conn *remote.Conn) error {
				req := &api.VerifyCheckpointRequest{Id: args[0]}
				event, err := o.Follow(ctx, remote.Request(conn.VerifyCheckpoint, req))
				if err != nil {
					return err
				}
				if event.GetVerify() == nil {
					return verb.WrongResult(event)
				}
				doc := view.OfVerifyReport(event.GetVerify())
				if err := o.Print(doc); err != nil {
					return err
				}
				if !doc.Intact {
					return view.DamageError(doc.Damage)
				}
				if doc.BaseChanged {
					return fault.New(fault.Mismatch, "a base image of the checkpoint has changed")
				}
				return nil
			})
		},
	})
}

func newCheckpointsDeleteCommand(o *operator) *cobra.Command {
	return o.Confirms(o.Reads(&cobra.Command{
		Use:   "delete ID",
		Short: "Delete a checkpoint",
		Long: `Delete a checkpoint, and free the space that only it needed. If other clusters
are taking checkpoints, the coordinator frees the space once those have ended,
and the command reports no freed bytes.`,
		Example:           "  fermata checkpoints delete demo@7",
		Args:              verb.CheckpointID,
		ValidArgsFunction: o.completeCheckpoints,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "delete checkpoint "+args[0], func(conn *remote.Conn) error {
				reply, err := conn.DeleteCheckpoint(c.Context(), &api.DeleteCheckpointRequest{Id: args[0]})
				if err != nil {
					return err
				}
				freed := reply.GetFreedBytes()
				return o.Print(view.Deleted{Deleted: args[0], FreedBytes: &freed})
			})
		},
	}), func(args []string) string {
		return "this permanently deletes checkpoint " + args[0]
	})
}
