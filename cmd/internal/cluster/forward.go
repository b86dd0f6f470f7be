package cluster

import (
	"context"
	"net"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/view"
	"fermata/protocol/text"
)

func newForwardCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "forward CLUSTER[/GUEST] PORTS...",
		Short: "Forward TCP ports of this machine to a guest",
		Long: `Forward TCP ports of this machine to a guest, until you interrupt the command.

PORTS is [[ADDRESS:]LOCAL:]PORT. ADDRESS is 127.0.0.1 by default, where every
user of this machine can connect. LOCAL equals PORT by default, and 0 takes a
free one. The service must listen on the guest's address, not only on loopback.

Connections outlast checkpoints. A rollback resets them, and new ones work.`,
		Example: `  fermata forward sim/g1 8888
  fermata forward sim/g1 8080:80 0:5432`,
		Args:              atLeast(2),
		ValidArgsFunction: o.completeSelection,
		RunE: func(c *cobra.Command, args []string) error {
			sel, err := access.ParseSelection(args[0])
			if err != nil {
				return err
			}
			forwards := make([]access.Forward, len(args)-1)
			for i, arg := range args[1:] {
				if forwards[i], err = access.ParseForward(arg); err != nil {
					return err
				}
			}
			o.Env.OnInterrupt("the ports are closed; the guests keep running")
			return o.call(c.Context(), "forward to "+args[0], func(conn *remote.Conn) error {
				return o.forward(c.Context(), conn, sel, forwards)
			})
		},
	})
}

func (o *operator) forward(ctx context.Context, conn *remote.Conn, sel access.Selection, all []access.Forward) error {
	g, err := sel.One(ctx, conn)
	if err != nil {
		return err
	}
	trial, err := access.Dial(ctx, conn, g, 0)
	if err != nil {
		return err
	}
	_ = trial.Close() // it never fails
	doc := view.Forwards{Cluster: g.Cluster, Guest: g.Name}
	listeners := make([]*net.TCPListener, len(all))
	for i, f := range all {
		if listeners[i], err = f.Listen(); err != nil {
			return err
		}
		defer func() { _ = listeners[i].Close() }()
		doc.Ports = append(doc.Ports, view.Forward{Local: listeners[i].Addr().String(), Port: f.Port})
	}
	if err := o.Print(doc); err != nil {
		return err
	}
	serving, ctx := errgroup.WithContext(ctx)
	for i, f := range all {
		serving.Go(func() error {
			return f.Serve(ctx, conn, g, listeners[i], func(err error) {
				o.Env.Notice("port %d of %s: %s", f.Port, g, text.Shown(err.Error()))
			})
		})
	}
	return serving.Wait()
}
