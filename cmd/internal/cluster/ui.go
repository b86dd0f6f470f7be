package cluster

import (
	"context"
	"errors"
	"sync"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/browser"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/web/front"
	"fermata/protocol/api"
)

func newUICommand(o *operator) *cobra.Command {
	var port uint16
	var noBrowser bool
	c := &cobra.Command{
		Use:   "ui",
		Short: "Open the web page in a browser",
		Long: `Offer the coordinator's web page on a loopback port of this machine, until you
interrupt the command. The page acts with your certificate: an operator gets
buttons for checkpoints, rollbacks and branches, and a viewer only looks.

The command prints a link that logs one browser in, within ten minutes. It opens
the link with the command in BROWSER, or with xdg-open if there is a display.
BROWSER may list several commands with colons between them; the first that
works is used. In their arguments, %s stands for the page.

The browser gets a private file that leads to the link. The file is in TMPDIR
or /tmp. If you use snaps, your home directory takes the place of /tmp. If a
confined browser cannot read the file, paste the printed link.

If the browser is on another machine, choose a port and forward it with ssh -L.`,
		Example: `  fermata ui
  fermata ui --port 7480 --no-browser`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			o.Env.OnInterrupt("the page is closed; guests and operations keep running")
			return verb.Attempt("open the web page", app.Cause(c.Context(), o.ui(c.Context(), port, !noBrowser)))
		},
	}
	c.Flags().Uint16Var(&port, "port", 0, "`port` on 127.0.0.1 (default: a free one)")
	c.Flags().BoolVar(&noBrowser, "no-browser", false, "only print the link")
	return o.Reads(c)
}

func (o *operator) ui(ctx context.Context, port uint16, open bool) (err error) {
	pages := &remote.Browser{Target: func() (remote.Target, error) { return o.Remote.Resolve(o.Env.Getenv) }}
	defer func() { err = errors.Join(err, pages.Close()) }()
	if _, err := pages.Browse(ctx, &api.BrowseRequest{}); err != nil {
		return err
	}
	l, err := front.Listen(port)
	if err != nil {
		return err
	}
	local := front.NewLocal(l, pages.Browse)
	link, expires := local.Link()
	if err := o.Print(view.WebLink{URL: link, Expires: expires.UTC()}); err != nil {
		return errors.Join(err, l.Close())
	}
	o.Env.Notice("the link works once, within %.0f minutes; Ctrl-C closes the page", front.LinkLifetime.Minutes())
	if open {
		var showing sync.WaitGroup
		defer showing.Wait()
		valid, cancel := context.WithDeadline(ctx, expires)
		defer cancel()
		showing.Go(func() {
			if err := browser.Show(valid, o.Env.Getenv, link); err != nil {
				o.Env.Notice("open the link yourself: %v", err)
			}
		})
	}
	return local.Run(ctx)
}
