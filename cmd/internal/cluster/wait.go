package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
)

func newClusterWaitCommand(o *operator) *cobra.Command {
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "wait CLUSTER[/GUESTS]",
		Short: "Wait until guests accept a login",
		Long: `Wait until guests accept a login.

GUESTS is a list such as g1,g[4-7]; without it, all are meant. When the time is
up, the error names the guests that are not ready, and the reason.`,
		Example:           `  fermata cluster wait sim --timeout 10m`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeSelection,
		RunE: func(c *cobra.Command, args []string) error {
			sel, err := access.ParseSelection(args[0])
			if err != nil {
				return err
			}
			if timeout <= 0 || sel.User != "" {
				return app.Usagef("--timeout must be positive, and the user is always that of cloud_init")
			}
			ctx, begun := c.Context(), time.Now()
			o.Env.OnInterrupt("the guests keep running")
			return o.call(ctx, "wait for "+args[0], func(conn *remote.Conn) error {
				guests, err := sel.Guests(ctx, conn)
				if err != nil {
					return err
				}
				if err := o.waitShown(ctx, conn, guests, timeout); err != nil {
					return err
				}
				names := each(guests, func(g access.Guest) string { return g.Name })
				return o.Print(view.Logins{Cluster: sel.Cluster, Guests: names, WaitMS: millisSince(begun)})
			})
		},
	}
	c.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "give up after this time")
	return o.Follows(c)
}

// waitShown is access.Wait with a display of its progress.
func (o *operator) waitShown(ctx context.Context, conn *remote.Conn, all []access.Guest, limit time.Duration) error {
	display, err := progress.New(ctx, o.Progress, o.Env.Stderr, o.Env.Terminal)
	if err != nil {
		return err
	}
	defer display.Close()
	defer o.Env.RedirectNotices(display)()
	ready := 0
	show := func() {
		display.Event(&api.Event{Step: "login", Text: fmt.Sprintf("%d of %d guests are ready", ready, len(all))})
	}
	show()
	return access.Wait(ctx, conn, all, limit, func(access.Guest) {
		ready++
		show()
	})
}
