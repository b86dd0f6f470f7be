package node

import (
	"context"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newReturnCommand(o *operator) *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "return",
		Short: "Lift the cordon with which this node has left",
		Long: `Lift the cordon of "fermata node leave", and no other. Clusters that are waiting
for this node then go on. The command waits until a coordinator leads. The unit
fermata-shutdown.service runs it after each boot.`,
		Example: "  fermata node return",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := readSelf(file)
			if err == nil {
				err = o.comeBack(c.Context(), s)
			}
			return verb.Attempt("return", app.Cause(c.Context(), err))
		},
	}
	addConfigFlag(c, &file)
	return o.Reads(c)
}

func (o *operator) comeBack(ctx context.Context, s self) error {
	said := false
	never := func(err error) bool {
		if !said {
			o.Env.Notice("waiting for a coordinator: %v", err)
		}
		said = true
		return false
	}
	var reply *api.ReturnReply
	err := s.callLeader(ctx, never, func(registry api.RegistryClient) (err error) {
		ctx, cancel := context.WithTimeout(ctx, answerBudget)
		defer cancel()
		reply, err = registry.Return(ctx, &api.ReturnRequest{Node: s.name})
		return err
	})
	if err != nil && fault.ClassOf(err) != fault.NotFound { // a node that has never registered has no cordon
		return err
	}
	return o.Print(view.Returned{Node: s.name, Cordon: reply.GetCordon()})
}
