package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/cloudinit"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
)

func newClusterWaitCommand(o *operator) *cobra.Command {
	var timeout time.Duration
	var cloudInit bool
	c := &cobra.Command{
		Use:   "wait CLUSTER[/GUESTS]",
		Short: "Wait until guests accept a login, or cloud-init has ended",
		Long: `Wait until guests accept a login.

GUESTS is a list such as g1,g[4-7]; without it, all are meant. When the time is
up, the error names the guests that are not ready, and the reason. It also says
whether the console of such a guest still grows, as in a slow boot. If one has
ended, the command fails at once, unless an automatic recovery will follow.

A guest accepts logins before cloud-init has run its user data. --cloud-init
also waits for the end of that. If cloud-init has failed in the guest's present
boot, the command prints the cause, and its status is 2. Without the flag, this
is only a warning. A guest in which cloud-init does not run is ready at once.`,
		Example: `  fermata cluster wait sim --timeout 10m
  fermata cluster wait sim/g1 --cloud-init`,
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
			return o.Call(ctx, "wait for "+args[0], func(conn *remote.Conn) error {
				guests, err := sel.Guests(ctx, conn)
				if err != nil {
					return err
				}
				if err := o.waitShown(ctx, conn, guests, timeout, cloudInit); err != nil {
					return err
				}
				names := verb.Each(guests, func(g access.Guest) string { return g.Name })
				return o.Print(view.Logins{Cluster: sel.Cluster, Guests: names, WaitMS: millisSince(begun)})
			})
		},
	}
	c.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "give up after this time")
	c.Flags().BoolVar(&cloudInit, "cloud-init", false, "also wait for the end of cloud-init")
	return o.Follows(c)
}

// waitShown is awaitGuests with a display of its progress.
func (o *operator) waitShown(ctx context.Context, conn *remote.Conn, all []access.Guest, limit time.Duration,
	cloudInit bool) error {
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
	return o.awaitGuests(ctx, conn, all, limit, cloudInit, func(access.Guest) {
		ready++
		show()
	})
}

// awaitGuests waits for logins, and on request for cloud-init. Otherwise it says where that runs or has failed.
func (o *operator) awaitGuests(ctx context.Context, conn *remote.Conn, all []access.Guest, limit time.Duration,
	cloudInit bool, ready func(access.Guest)) error {
	runs := map[access.Guest]bool{}
	w := access.Wait{Timeout: limit, CloudInit: access.LookAtCloudInit, Ready: func(g access.Guest, unsettled error) {
		ready(g)
		if runs[g] = errors.Is(unsettled, cloudinit.ErrRuns); unsettled != nil && !runs[g] {
			o.Env.Notice("warning: guest %s: %s", g.Name, unsettled)
		}
	}}
	if cloudInit {
		w.CloudInit = access.AwaitCloudInit
	}
	err := w.For(ctx, conn, all)
	if busy := slices.DeleteFunc(slices.Clone(all), func(g access.Guest) bool { return !runs[g] }); len(busy) > 0 {
		o.Env.Notice("cloud-init was still running at the login; to wait for its end, use %s", access.WaitCommand(busy, true))
	}
	return err
}
