package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newNodeCommand(o *operator) *cobra.Command {
	return verb.Group("node", "List nodes, and take them out of service",
		o.Reads(&cobra.Command{
			Use:     "list",
			Short:   "List nodes",
			Example: "  fermata node list\n  fermata node list -o json | jq '.nodes[] | select(.alive) | .name'",
			Args:    cobra.NoArgs,
			RunE: func(c *cobra.Command, _ []string) error {
				return o.call(c.Context(), "list nodes", func(conn *remote.Conn) error {
					reply, err := conn.ListNodes(c.Context(), &api.ListNodesRequest{})
					if err != nil {
						return err
					}
					return o.Print(view.OfNodes(reply))
				})
			},
		}),
		o.Reads(o.onNodes(&cobra.Command{
			Use:     "show NODE...",
			Short:   "Show nodes and their guests",
			Example: "  fermata node show node1",
		}, func(ctx context.Context, conn *remote.Conn, nodes nodeList) error {
			return printEach(ctx, o, nodes, func(name string) (view.Node, error) {
				node, err := conn.GetNode(ctx, &api.GetNodeRequest{Name: name})
				return view.OfNode(node), err
			})
		})),
		newCordonCommand(o),
		o.cordoning(&cobra.Command{
			Use:     "uncordon NODE...",
			Short:   "Place guests on a node again",
			Example: "  fermata node uncordon node1",
		}, &api.CordonNodeRequest{}),
		newDrainCommand(o),
		newForgetCommand(o),
	)
}

func newCordonCommand(o *operator) *cobra.Command {
	req := &api.CordonNodeRequest{Cordoned: true}
	c := &cobra.Command{
		Use:   "cordon NODE...",
		Short: "Place no more guests on a node",
		Long: `Place no more guests on a node. Starts, restarts and recoveries avoid it, and
--on cannot name it. The guests that it has keep running.`,
		Example: `  fermata node cordon node1 --reason "fan is failing"
  fermata node cordon 'cn[001-004]'`,
	}
	c.Flags().StringVar(&req.Reason, "reason", "", "`text` to show with the node")
	return o.cordoning(c, req)
}

// cordoning completes a command that sends req for each node.
func (o *operator) cordoning(c *cobra.Command, req *api.CordonNodeRequest) *cobra.Command {
	return o.Reads(o.onNodes(c, func(ctx context.Context, conn *remote.Conn, nodes nodeList) error {
		return printEach(ctx, o, nodes, func(name string) (view.Node, error) {
			req.Name = name
			node, err := conn.CordonNode(ctx, req)
			return view.OfNode(node), err
		})
	}))
}

func newDrainCommand(o *operator) *cobra.Command {
	var reason string
	c := o.onNodes(&cobra.Command{
		Use:   "drain NODE...",
		Short: "Move all clusters off nodes",
		Long: `Cordon the nodes, and move their clusters to other nodes, one after the other.
Each cluster is checkpointed, and then restarted as a whole from that
checkpoint. Its guests repeat what they have done in between.

A cluster that cannot move keeps running. The report says why, and the exit
status is 6 (busy). After an interrupt, the nodes stay cordoned.`,
		Example: `  fermata node drain node1 --reason "new kernel"
  fermata node drain 'cn[001-004]'`,
	}, func(ctx context.Context, conn *remote.Conn, nodes nodeList) error {
		o.Env.OnInterrupt("no further cluster is moved, and a restart that has ended guests is completed")
		// No cluster must move to a node that is drained next. The first drain cordons its own node.
		for _, name := range nodes.names[1:] {
			req := &api.CordonNodeRequest{Name: name, Cordoned: true, Reason: reason}
			if _, err := conn.CordonNode(ctx, req); err != nil {
				return fmt.Errorf("cordon %s: %w", name, err)
			}
		}
		var stuck error
		err := printEach(ctx, o, nodes, func(name string) (view.Drain, error) {
			doc, err := o.drainNode(ctx, conn, &api.DrainNodeRequest{Name: name, Reason: reason})
			if i := slices.IndexFunc(doc.Clusters, func(c view.Drained) bool { return !c.Moved }); i >= 0 && stuck == nil {
				stuck = fault.New(fault.Busy, "cluster %s was not moved: %s", doc.Clusters[i].Name, doc.Clusters[i].Problem)
			}
			return doc, err
		})
		return cmp.Or(err, stuck)
	})
	c.Flags().StringVar(&reason, "reason", "", "`text` to show with the node")
	return o.Confirms(o.Follows(c), func(args []string) string {
		return "this restarts every cluster that has guests on node " + strings.Join(args, ",")
	})
}

func (o *operator) drainNode(ctx context.Context, conn *remote.Conn, req *api.DrainNodeRequest) (view.Drain, error) {
	event, err := o.follow(ctx, func(ctx context.Context) (grpc.ServerStreamingClient[api.Event], error) {
		return conn.DrainNode(ctx, req)
	})
	if err == nil && event.GetDrain() == nil {
		err = wrongResult(event)
	}
	return view.OfDrain(event.GetDrain()), err
}

func newForgetCommand(o *operator) *cobra.Command {
	return o.Reads(o.onNodes(&cobra.Command{
		Use:   "forget NODE...",
		Short: "Remove lost nodes from the list",
		Long: `Remove a lost node, and its cordon, from the list of nodes. If its agent
registers again, the node is back.`,
		Example: "  fermata node forget node1",
	}, func(ctx context.Context, conn *remote.Conn, nodes nodeList) error {
		return printEach(ctx, o, nodes, func(name string) (view.Deleted, error) {
			_, err := conn.ForgetNode(ctx, &api.ForgetNodeRequest{Name: name})
			return view.Deleted{Deleted: name}, err
		})
	}))
}
