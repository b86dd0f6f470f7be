// Package node holds the commands that list nodes and take them out of service.
package node

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
)

// operator calls the coordinator for the commands of this package.
type operator struct{ *verb.Operator }

// Command returns the group "node".
func Command(op *verb.Operator) *cobra.Command {
	o := &operator{op}
	return verb.Group("node", "List nodes, and take them out of service",
		o.Reads(&cobra.Command{
			Use:     "list",
			Short:   "List nodes",
			Example: "  fermata node list\n  fermata node list -o json | jq '.nodes[] | select(.alive) | .name'",
			Args:    cobra.NoArgs,
			RunE: func(c *cobra.Command, _ []string) error {
				return o.Call(c.Context(), "list nodes", func(conn *remote.Conn) error {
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
		newLeaveCommand(o),
		newReturnCommand(o),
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
