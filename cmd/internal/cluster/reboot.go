package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/reboot"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
)

// rebootFlags holds the flags of "reboot".
type rebootFlags struct {
	force, waits bool
	timeout      time.Duration
}

func newRebootCommand(o *operator) *cobra.Command {
	var f rebootFlags
	c := &cobra.Command{
		Use:   "reboot [USER@]CLUSTER/GUEST",
		Short: "Reboot one guest, and wait for its login",
		Long: `Reboot one guest. It keeps its disks, and the other guests keep running.

The command logs in as root and runs reboot, so the guest ends its services and
syncs its files. Another USER needs sudo. The command succeeds only when the
guest has reset, or runs a kernel with another boot ID. If the guest has
cloud_init and a gateway, it then waits for a login. --timeout limits each of
these two waits.

--force needs no login. It resets the guest as "fermata inject" does, and what
the guest has not written to its disks is lost.

A reboot is no failure, so no recovery follows. Checkpoints go on meanwhile,
unless a hook in the guest fails, and a rollback to an earlier one undoes the
reboot. The command refuses guests of batch jobs, adopted and paused guests, and
those that have registered excluded memory.`,
		Example: `  fermata reboot sim/g1
  fermata reboot sim/g2 --force --wait=false`,
		Args:              verb.Names("GUEST"),
		ValidArgsFunction: o.completeSelection,
	}
	confirm := o.Asks(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		sel, err := access.ParseSelection(args[0])
		switch {
		case err != nil:
			return err
		case len(sel.Names) != 1:
			return app.Usagef("name one guest, as in %s/g1", sel.Cluster)
		case f.timeout <= 0:
			return app.Usagef("--timeout %s: want a positive duration", f.timeout)
		}
		ctx, g := c.Context(), access.Guest{Cluster: sel.Cluster, Name: sel.Names[0]}
		return o.Call(ctx, "reboot guest "+g.String(), func(conn *remote.Conn) error {
			plan, err := reboot.New(ctx, conn, g)
			if err == nil && f.force {
				err = confirm(ctx, "this resets guest "+g.String()+", and what it has not written to its disks is lost")
			}
			if err != nil {
				return err
			}
			return o.reboot(ctx, conn, plan, g, cmp.Or(sel.User, "root"), f)
		})
	}
	c.Flags().BoolVar(&f.force, "force", false, "reset the guest without a shutdown")
	c.Flags().BoolVar(&f.waits, "wait", true, "wait for a login")
	c.Flags().DurationVar(&f.timeout, "timeout", 10*time.Minute, "how long to wait")
	return o.Reads(c)
}

func (o *operator) reboot(ctx context.Context, conn *remote.Conn, plan *reboot.Plan, g access.Guest, user string,
	f rebootFlags) (err error) {
	begun := time.Now()
	o.Env.OnInterrupt("a reboot that has begun goes on, and the other guests keep running")
	if f.force {
		err = plan.Reset(ctx)
	} else {
		if plan.HasLogin { // otherwise it fails at once
			o.Env.Notice("waiting up to %s for %s to shut down", f.timeout, g)
		}
		err = plan.Orderly(ctx, user, f.timeout)
	}
	if err != nil {
		return err
	}
	doc := view.Reboot{Cluster: g.Cluster, Guest: g.Name, Forced: f.force, LoggedIn: f.waits && plan.HasLogin}
	if doc.LoggedIn {
		o.Env.Notice("%s is booting; waiting up to %s for a login", g, f.timeout)
		err = o.awaitGuests(ctx, conn, []access.Guest{g}, f.timeout, false, func(access.Guest) {})
		// After a rollback, the old boot would accept the login.
		if err = cmp.Or(plan.Check(ctx), err); err != nil {
			return fmt.Errorf("it has begun to boot, but: %w", err)
		}
	}
	doc.RebootMS = millisSince(begun)
	return o.Print(doc)
}
