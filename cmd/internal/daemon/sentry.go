package daemon

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/nodeagent/sentry"
)

// newSentryCommand returns the command that guards one injected fault. Only agents start it.
func newSentryCommand(env *app.Env) *cobra.Command {
	return &cobra.Command{
		Use:    sentry.Verb + " CLUSTER/GUEST/KIND",
		Short:  "Undo an injected fault if the agent dies (started by the agent)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := env.DropInherited(); err != nil {
				return err
			}
			return sentry.Main(context.WithoutCancel(cmd.Context()), args[0])
		},
	}
}
