package cluster

import (
	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
)

func newCheckpointsDrainCommand(o *operator) *cobra.Command {
	return o.Follows(&cobra.Command{
		Use:   "drain CLUSTER",
		Short: "Make the newest transient checkpoint a stable one",
		Long: `Store the newest transient checkpoint of a cluster in the repository, and wait
until it is durable. The guests are not paused, and transient checkpoints go on.`,
		Example:           "  fermata checkpoints drain demo",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			ctx := c.Context()
			o.Env.OnInterrupt("the coordinator completes the drain, and the guests keep running")
			return o.Call(ctx, "drain cluster "+args[0], func(conn *remote.Conn) error {
				req := &api.DrainCheckpointRequest{Cluster: args[0]}
				event, err := o.Follow(ctx, remote.Request(conn.DrainCheckpoint, req))
				if err != nil {
					return err
				}
				return o.printCheckpoint(event)
			})
		},
	})
}
