package daemon

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/nodeagent/filler"
)

// newFillerCommand returns the command that runs the process that serves lazy disks and memory. Only agents
// start it.
func newFillerCommand() *cobra.Command {
	return &cobra.Command{
		Use:    filler.Verb + " DIR",
		Short:  "Serve lazy disks and memory, with or without an agent (started by the agent)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return filler.Main(context.WithoutCancel(cmd.Context()), args[0])
		},
	}
}
