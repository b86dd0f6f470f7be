package daemon

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/nodeagent/gateway"
)

// newGatewayCommand returns the command that runs the gateway of one network. Only agents start it.
func newGatewayCommand() *cobra.Command {
	return &cobra.Command{
		Use:    gateway.Verb + " CLUSTER/NETWORK",
		Short:  "Serve a network's guests with DHCP, DNS and NAT (started by the agent)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return gateway.Main(context.WithoutCancel(cmd.Context()), args[0])
		},
	}
}
