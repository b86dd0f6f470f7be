package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// reconnectPause is the pause before "events --follow" looks for the next leader.
const reconnectPause = time.Second

func newEventsCommand(o *operator) *cobra.Command {
	var req api.ReadHistoryRequest
	c := &cobra.Command{
		Use:   "events [CLUSTER]",
		Short: "Show what has happened, oldest first",
		Long: `Show the history of one cluster, or of the whole installation: operations and
who asked for them, guests that have ended, lost nodes, fencing, damage and new
leaders. Events of nodes and leaders belong to no cluster.

With --follow, the command prints new events until you interrupt it, also after
a change of the leader. With -o json, it then prints one event on each line.

The kinds of events:
  KIND-done,          an operation has ended: create, delete, start, stop,
  KIND-failed         checkpoint, restart, recovery, policy, verify, scrub,
                      delete-checkpoint, drain-checkpoint, retention, cordon,
                      uncordon, drain, forget, inject or revoke
  fault-ended         an injected fault is undone
  node-lost           the lease of a node has expired
  node-back           the node has registered again
  guest-exited        a guest has ended; also guest-panicked, guest-hung and
                      guest-powered-off
  guest-reset         a guest has rebooted, or was reset
  guest-waiting       its lazy memory or its base image cannot be read
  recovery-needed     a cluster has failed, and you have to decide
  crash-loop          the coordinator has used up its attempts
  recovery-abandoned  it has no checkpoint to recover from
  fenced              the fence command has succeeded, or a node that is back
                      had isolated its guests
  checkpoint-missed   the cluster was busy for a whole interval
  checkpoint-dropped  a transient checkpoint was given up before its drain
  unprotected         transient checkpoints cannot be taken
  protected           they can be taken again
  damage              a verification or a restart has found damage
  purge-near          needed files are near the purge age
  leader-elected      a coordinator has begun to lead`,
		Example:           "  fermata events demo\n  fermata events --follow -o json | jq .kind",
		Args:              verb.Names("[CLUSTER]"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				req.Cluster = args[0]
			}
			if req.GetFollow() {
				return o.followEvents(c.Context(), &req)
			}
			var all []*api.HistoryEntry
			err := o.readEvents(c.Context(), &req, func(r *api.ReadHistoryReply) error {
				all = append(all, r.GetEntries()...)
				return nil
			})
			if err != nil {
				return err
			}
			return o.Print(view.OfEvents(all))
		},
	}
	c.Flags().BoolVarP(&req.Follow, "follow", "f", false, "keep printing new events")
	c.Flags().Uint32Var(&req.Last, "last", 100, "only the newest `N`; 0 for all")
	return o.Reads(c)
}

func (o *operator) readEvents(ctx context.Context, req *api.ReadHistoryRequest, each func(*api.ReadHistoryReply) error) error {
	return o.Call(ctx, "read events", func(conn *remote.Conn) error {
		stream, err := conn.ReadHistory(ctx, req)
		for err == nil {
			var reply *api.ReadHistoryReply
			if reply, err = stream.Recv(); errors.Is(err, io.EOF) {
				return nil
			} else if err == nil {
				err = each(reply)
			}
		}
		return err
	})
}

// followEvents prints events until ctx ends. Once it has reached a coordinator, it waits for the next one if
// that is lost.
func (o *operator) followEvents(ctx context.Context, req *api.ReadHistoryRequest) error {
	reached, said := false, false
	return wait.Until(ctx, reconnectPause, func() (bool, error) {
		err := o.readEvents(ctx, req, func(r *api.ReadHistoryReply) error {
			reached, said = true, false
			req.Last, req.After = 0, max(req.GetAfter(), r.GetNewest())
			for _, e := range view.OfEvents(r.GetEntries()).Events {
				if err := render.WriteNext(o.Env.Stdout, o.Format, e); err != nil {
					return err
				}
				req.After = e.Number
			}
			return nil
		})
		if !reached || ctx.Err() != nil || !retryable.Outage.Has(err) {
			return true, err
		}
		if !said {
			o.Env.Notice("%v; waiting for a coordinator", err)
		}
		said = true
		return false, nil
	})
}

func newOperationsCommand(o *operator) *cobra.Command {
	return verb.Group("operations", "List, show, cancel and wait for operations",
		newOperationsListCommand(o),
		o.aboutOperation(&cobra.Command{
			Use:     "show ID",
			Short:   "Show who asked for an operation, and how it has ended",
			Example: "  fermata operations show checkpoint-k3x7qa2m4b",
		}, func(ctx context.Context, conn *remote.Conn, id string) (*api.Operation, error) {
			return conn.GetOperation(ctx, &api.GetOperationRequest{Id: id})
		}),
		o.aboutOperation(&cobra.Command{
			Use:   "cancel ID",
			Short: "Cancel an operation, and show how it has ended",
			Long: `Cancel an operation, wait until it has ended, and show how. It may be too late:
a checkpoint that is committed stays, and a stop or a restart that has begun to
end guests is completed.`,
			Example: "  fermata operations cancel checkpoint-k3x7qa2m4b",
		}, func(ctx context.Context, conn *remote.Conn, id string) (*api.Operation, error) {
			ctx, cancel := context.WithTimeout(ctx, longestWait)
			defer cancel()
			return conn.CancelOperation(ctx, &api.CancelOperationRequest{Id: id})
		}),
		o.aboutOperation(&cobra.Command{
			Use:   "wait ID",
			Short: "Wait until an operation has ended",
			Long: `Wait until an operation has ended, and show how. If it has failed, the exit
status is that of its error. An interrupt leaves the operation running.`,
			Example: "  fermata operations wait checkpoint-k3x7qa2m4b",
		}, awaitOperation),
	)
}

// longestWait replaces the usual time limit of a call that waits for an operation.
const longestWait = 30 * 24 * time.Hour

// awaitOperation returns an operation when it has ended, and its error.
func awaitOperation(ctx context.Context, conn *remote.Conn, id string) (*api.Operation, error) {
	ctx, cancel := context.WithTimeout(ctx, longestWait)
	defer cancel()
	op, err := conn.GetOperation(ctx, &api.GetOperationRequest{Id: id, Wait: true})
	if err != nil || op.GetErrorClass() == "" {
		return op, err
	}
	class, err := fault.ParseClass(op.GetErrorClass())
	if err != nil {
		class = fault.Internal // it is from a newer version
	}
	return op, fault.New(class, "%s", op.GetText())
}

// aboutOperation completes a command that prints the operation that ask returns, also together with an error.
func (o *operator) aboutOperation(c *cobra.Command, ask func(ctx context.Context, conn *remote.Conn, id string) (*api.Operation, error)) *cobra.Command {
	c.Args = verb.Names("ID")
	c.RunE = func(c *cobra.Command, args []string) error {
		return o.Call(c.Context(), fmt.Sprintf("operation %s", args[0]), func(conn *remote.Conn) error {
			op, err := ask(c.Context(), conn, args[0])
			if op == nil {
				return err
			}
			return errors.Join(err, o.Print(view.OfOperation(op)))
		})
	}
	return o.Reads(c)
}

func newOperationsListCommand(o *operator) *cobra.Command {
	var req api.ListOperationsRequest
	c := &cobra.Command{
		Use:               "list [CLUSTER]",
		Short:             "List the operations that run, and the latest ones that have ended",
		Example:           "  fermata operations list\n  fermata operations list demo --last 100",
		Args:              verb.Names("[CLUSTER]"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				req.Cluster = args[0]
			}
			return o.Call(c.Context(), "list operations", func(conn *remote.Conn) error {
				reply, err := conn.ListOperations(c.Context(), &req)
				if err != nil {
					return err
				}
				return o.Print(view.OfOperations(reply))
			})
		},
	}
	c.Flags().Uint32Var(&req.Last, "last", 20, "the newest `N`, up to 1000")
	return o.Reads(c)
}
