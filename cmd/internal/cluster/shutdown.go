package cluster

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/shutdown"
)

const shutdownHelp = `With --shutdown, the command first logs in to each guest as root, and runs
poweroff. A container's program then gets its stop signal. The disks are lost
all the same, but clients elsewhere see an orderly end. Automatic checkpoints
pause meanwhile. If a guest is not off in time, the cluster is not stopped, and
you have to turn those checkpoints on again. The output says how.`

// shutdownFlags are those of the commands that stop a cluster.
type shutdownFlags struct {
	wanted  bool
	timeout time.Duration
}

func (f *shutdownFlags) add(c *cobra.Command) {
	c.Flags().BoolVar(&f.wanted, "shutdown", false, "let the guests power off first")
	c.Flags().DurationVar(&f.timeout, "shutdown-timeout", 5*time.Minute, "how long to wait for that")
}

func (f *shutdownFlags) check(c *cobra.Command) error {
	if f.timeout <= 0 || !f.wanted && c.Flags().Changed("shutdown-timeout") {
		return app.Usagef("--shutdown-timeout needs --shutdown, and a positive duration")
	}
	return nil
}

// before calls stop, after the shutdown of a cluster's guests if that is wanted.
func (f *shutdownFlags) before(ctx context.Context, o *operator, conn *remote.Conn, cluster string,
	stop func(context.Context) error) error {
	if !f.wanted {
		return stop(ctx)
	}
	o.Env.OnInterrupt("a shutdown or a stop that has begun goes on; repeat the command to finish the rest")
	return shutdown.Request{Cluster: cluster, Timeout: f.timeout, Notice: o.Env.Notice, Stop: stop}.Do(ctx, conn)
}
