package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
)

func newInjectCommand(o *operator) *cobra.Command {
	req := &api.InjectRequest{Fault: &api.Fault{}}
	var stays bool
	var kinds []string
	long := `Break something in a running cluster on purpose. The nodes undo the fault after
the time of --for, even if this command or their agents die. It also ends when
the cluster is rolled back or stopped, and it is in no checkpoint. A fault that
cannot be done is refused. The kinds are:
`
	for _, k := range injection.Kinds() {
		kinds = append(kinds, k.Name)
		long += fmt.Sprintf("\n  %-12s %-39s --%s", k.Name, k.Summary, strings.Join(k.Needs, " --"))
	}
	long += `

In network faults, "host" in --guests or --to stands for the clients of
published and forwarded ports. Logins are always spared.`
	c := o.Reads(&cobra.Command{
		Use:   "inject CLUSTER KIND",
		Short: "Break the network, guests or disks of a cluster on purpose",
		Long:  long,
		Example: `  fermata inject sim partition --shape halves --for 30s
  fermata inject sim drop --guests g1 --port 2380 --probability 10% --for 1m
  fermata inject sim disk-stall --guests g2 --for 10s --wait`,
		Args: verb.Names("CLUSTER", "KIND"),
		ValidArgsFunction: func(c *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return kinds, cobra.ShellCompDirectiveNoFileComp
			}
			return o.completeClusters(c, args, typed)
		},
		RunE: func(c *cobra.Command, args []string) error {
			req.Cluster = args[0]
			if err := readFault(c, args[1], req.Fault); err != nil {
				return app.Usagef("%s", err)
			}
			return o.Call(c.Context(), "inject a fault into "+req.Cluster, func(conn *remote.Conn) error {
				return o.inject(c.Context(), conn, req, stays)
			})
		},
	})
	for _, k := range injection.Keys() {
		switch {
		case k.Switch:
			c.Flags().Bool(k.Name, false, k.Help)
		case k.Name == "guests" || k.Name == "to":
			c.Flags().StringArray(k.Name, nil, k.Help)
		default:
			c.Flags().String(k.Name, "", k.Help)
		}
	}
	c.Flags().BoolVar(&req.DryRun, "dry-run", false, "only check that the fault can be injected")
	c.Flags().BoolVar(&stays, "wait", false, "wait for the end; an interrupt clears the fault")
	c.AddCommand(newInjectListCommand(o), newInjectClearCommand(o))
	return c
}

// readFault fills f from the flags of c, and checks it.
func readFault(c *cobra.Command, kind string, f *api.Fault) error {
	if err := injection.Set(f, "kind", kind); err != nil {
		return err
	}
	for _, k := range injection.Keys() {
		if !c.Flags().Changed(k.Name) {
			continue
		}
		value := c.Flags().Lookup(k.Name).Value.String()
		if list, err := c.Flags().GetStringArray(k.Name); err == nil {
			value = strings.Join(list, ",")
		}
		if err := injection.Set(f, k.Name, value); err != nil {
			return fmt.Errorf("--%w", err) // it begins with the key
		}
	}
	return withFlags(injection.Check(f))
}

// withFlags rewrites an error of injection.Check, which quotes the keys of a file, so that it names flags.
func withFlags(err error) error {
	if err == nil {
		return nil
	}
	said, takes, _ := strings.Cut(err.Error(), "; it takes ")
	for _, k := range injection.Keys() {
		said = strings.ReplaceAll(said, `"`+k.Name+`"`, "--"+k.Name)
	}
	if takes != "" {
		takes = "it takes --" + strings.ReplaceAll(takes, ", ", ", --")
	}
	return fault.WithHint(fault.New(fault.Invalid, "%s", said), takes)
}

func (o *operator) inject(ctx context.Context, conn *remote.Conn, req *api.InjectRequest, stays bool) error {
	made, err := conn.Inject(ctx, req)
	if err == nil && stays && made.GetActive() {
		o.Env.OnInterrupt("the fault is cleared")
		o.Env.Notice("fault %s lasts for %s", text.Shown(made.GetId()), injection.Get(req.GetFault(), "for"))
		made, err = awaitEnd(ctx, conn, made)
	}
	if err != nil {
		return err
	}
	doc := view.OfInjection(made)
	if req.GetDryRun() {
		doc.ID, doc.State = "", "possible"
	}
	return o.Print(doc)
}

// awaitEnd returns a fault when it has ended. If ctx ends first, it clears the fault.
func awaitEnd(ctx context.Context, conn *remote.Conn, made *api.Injection) (*api.Injection, error) {
	made, err := client.WaitForFault(ctx, conn, made)
	if err != nil && ctx.Err() != nil {
		_, stuck := conn.ClearInjections(context.WithoutCancel(ctx),
			&api.ClearInjectionsRequest{Cluster: made.GetCluster(), Ids: []string{made.GetId()}})
		err = errors.Join(err, stuck)
	}
	return made, err
}

func newInjectListCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:               "list CLUSTER",
		Short:             "List the faults since the cluster's last start, with their hits",
		Example:           "  fermata inject list sim",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "list the faults of "+args[0], func(conn *remote.Conn) error {
				all, err := conn.ListInjections(c.Context(), &api.ListInjectionsRequest{Cluster: args[0]})
				if err != nil {
					return err
				}
				for _, silent := range all.GetSilent() {
					o.Env.Notice("warning: faults or hits may be missing: %s", text.Shown(silent))
				}
				return o.Print(view.OfInjections(all))
			})
		},
	})
}

func newInjectClearCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:     "clear CLUSTER [ID...]",
		Short:   "Undo some or all faults before their time",
		Example: "  fermata inject clear sim",
		Args: func(c *cobra.Command, args []string) error {
			return verb.Names("CLUSTER")(c, args[:min(1, len(args))])
		},
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "clear the faults of "+args[0], func(conn *remote.Conn) error {
				all, err := conn.ClearInjections(c.Context(), &api.ClearInjectionsRequest{Cluster: args[0], Ids: args[1:]})
				if err != nil {
					return err
				}
				return o.Print(view.OfInjections(all))
			})
		},
	})
}
