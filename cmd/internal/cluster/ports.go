package cluster

import (
	"github.com/spf13/cobra"

	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/publish/keeper"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
)

func (o *operator) ports() keeper.Operator { return keeper.Operator{Env: o.Env, Remote: o.Remote} }

func addPortsFlag(c *cobra.Command, choice *keeper.Choice) {
	*choice = keeper.Given
	c.Flags().Var(choice, "ports", "given, free or none")
}

func newApartCommand() *cobra.Command {
	return &cobra.Command{
		Use: publish.ApartVerb, Short: "Open ports in new namespaces (started by a campaign)", Hidden: true,
		Args: cobra.NoArgs, RunE: func(c *cobra.Command, _ []string) error { return publish.ApartMain(c.Context()) },
	}
}

func newKeeperCommand(o *operator) *cobra.Command {
	return &cobra.Command{
		Use: keeper.Verb + " CLUSTER", Short: "Keep a cluster's ports open (started by up)", Hidden: true,
		Args: cobra.ExactArgs(1), RunE: func(c *cobra.Command, _ []string) error { return keeper.Main(c.Context(), o.Env) },
	}
}

func newClusterPortsCommand(o *operator) *cobra.Command {
	var opens, closes bool
	c := &cobra.Command{
		Use:   "ports CLUSTER",
		Short: "Show, open or close a cluster's published ports",
		Long: `Show the ports of a cluster's containers that you have open on this machine.

"fermata up" opens them, and so do "cluster start" and "restart" if you have
created the cluster on this machine. A process "fermata keep-ports CLUSTER" then
serves them, also after a rollback. It ends when the cluster is stopped or its
lab ends, or if no coordinator has answered for ten minutes.

Use --open on another machine, or after that process has ended. A branch has no
ports at first, and then gets free numbers.`,
		Example:           "  fermata cluster ports shop\n  fermata cluster ports shop --open -o json",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			if closes {
				if err := o.ports().Close(c.Context(), args[0]); err != nil {
					return verb.Attempt("close the ports of cluster "+args[0], err)
				}
				return o.Print(view.Ports{Cluster: args[0], Ports: []view.Port{}})
			}
			return o.Call(c.Context(), "ports of cluster "+args[0], func(conn *remote.Conn) error {
				doc, err := o.ports().Show(c.Context(), conn, args[0], opens)
				if err != nil {
					return err
				}
				return o.Print(doc)
			})
		},
	}
	c.Flags().BoolVar(&opens, "open", false, "open them unless they are open")
	c.Flags().BoolVar(&closes, "close", false, "close them; the guests keep running")
	c.MarkFlagsMutuallyExclusive("open", "close")
	return o.Reads(c)
}
