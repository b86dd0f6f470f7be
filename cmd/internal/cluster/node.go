package cluster

import (
	"context"
	"slices"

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
		o.Reads(&cobra.Command{
			Use:               "show NODE",
			Short:             "Show a node and its guests",
			Example:           "  fermata node show node1",
			Args:              verb.Names("NODE"),
			ValidArgsFunction: o.completeOneNode,
			RunE: func(c *cobra.Command, args []string) error {
				return o.call(c.Context(), "show node "+args[0], func(conn *remote.Conn) error {
					node, err := conn.GetNode(c.Context(), &api.GetNodeRequest{Name: args[0]})
					if err != nil {
						return err
					}
					return o.Print(view.OfNode(node))
				})
			},
		}),
		newCordonCommand(o),
		o.cordoning(&cobra.Command{
			Use:     "uncordon NODE",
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
		Use:   "cordon NODE",
		Short: "Place no more guests on a node",
		Long: `Place no more guests on a node. Starts, restarts and recoveries avoid it, and
--on cannot name it. The guests that it has keep running.`,
		Example: `  fermata node cordon node1 --reason "fan is failing"`,
	}
	c.Flags().StringVar(&req.Reason, "reason", "", "`text` to show with the node")
	return o.cordoning(c, req)
}

// cordoning completes a command that sends req.
func (o *operator) cordoning(c *cobra.Command, req *api.CordonNodeRequest) *cobra.Command {
	c.Args, c.ValidArgsFunction = verb.Names("NODE"), o.completeOneNode
	c.RunE = func(c *cobra.Command, args []string) error {
		req.Name = args[0]
		return o.call(c.Context(), c.Name()+" node "+args[0], func(conn *remote.Conn) error {
			node, err := conn.CordonNode(c.Context(), req)
			if err != nil {
				return err
			}
			return o.Print(view.OfNode(node))
		})
	}
	return o.Reads(c)
}

func newDrainCommand(o *operator) *cobra.Command {
	var req api.DrainNodeRequest
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move all clusters off a node",
		Long: `Cordon a node, and move its clusters to other nodes, one after the other. Each
cluster is checkpointed, and then restarted as a whole from that checkpoint. Its
guests repeat what they have done in between.

A cluster that cannot move keeps running. The report says why, and the exit
status is 6 (busy). After an interrupt, the node stays cordoned.`,
		Example:           `  fermata node drain node1 --reason "new kernel"`,
		Args:              verb.Names("NODE"),
		ValidArgsFunction: o.completeOneNode,
		RunE: func(c *cobra.Command, args []string) error {
			req.Name = args[0]
			o.Env.OnInterrupt("no further cluster is moved, and a restart that has ended guests is completed")
			return o.call(c.Context(), "drain node "+args[0], func(conn *remote.Conn) error {
				event, err := o.follow(c.Context(), func(ctx context.Context) (grpc.ServerStreamingClient[api.Event], error) {
					return conn.DrainNode(ctx, &req)
				})
				if err != nil {
					return err
				}
				if event.GetDrain() == nil {
					return wrongResult(event)
				}
				doc := view.OfDrain(event.GetDrain())
				if err := o.Print(doc); err != nil {
					return err
				}
				if i := slices.IndexFunc(doc.Clusters, func(c view.Drained) bool { return !c.Moved }); i >= 0 {
					return fault.New(fault.Busy, "cluster %s was not moved: %s", doc.Clusters[i].Name, doc.Clusters[i].Problem)
				}
				return nil
			})
		},
	}
	c.Flags().StringVar(&req.Reason, "reason", "", "`text` to show with the node")
	return o.Confirms(o.Follows(c), func(args []string) string {
		return "this restarts every cluster that has guests on node " + args[0]
	})
}

func newForgetCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "forget NODE",
		Short: "Remove a lost node from the list",
		Long: `Remove a lost node, and its cordon, from the list of nodes. If its agent
registers again, the node is back.`,
		Example:           "  fermata node forget node1",
		Args:              verb.Names("NODE"),
		ValidArgsFunction: o.completeOneNode,
		RunE: func(c *cobra.Command, args []string) error {
			return o.call(c.Context(), "forget node "+args[0], func(conn *remote.Conn) error {
				if _, err := conn.ForgetNode(c.Context(), &api.ForgetNodeRequest{Name: args[0]}); err != nil {
					return err
				}
				return o.Print(view.Deleted{Deleted: args[0]})
			})
		},
	})
}
