package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"syscall"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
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
the link with the program in BROWSER, or with xdg-open if there is a display.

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
	getenv := o.Env.Getenv
	if open && cmp.Or(getenv("BROWSER"), getenv("DISPLAY"), getenv("WAYLAND_DISPLAY")) != "" {
		file, err := openBrowser(cmp.Or(getenv("BROWSER"), "xdg-open"), link)
		if err != nil {
			o.Env.Notice("open the link yourself: %v", err)
		}
		defer func() { _ = os.Remove(file) }() // its link ends with this process
	}
	return local.Run(ctx)
}

// openBrowser opens a private file that leads to the link, because all users can read the arguments of a program.
// The caller removes the file, also after an error.
func openBrowser(program, link string) (file string, err error) {
	f, err := os.CreateTemp("", "fermata-ui-*.html")
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(f, `<!doctype html><meta http-equiv="refresh" content="0;url=%s">`, html.EscapeString(link))
	if err := errors.Join(err, f.Close()); err != nil {
		return f.Name(), err
	}
	browser := exec.Command(program, f.Name())
	browser.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not end it
	if err := browser.Start(); err != nil {
		return f.Name(), err
	}
	return f.Name(), browser.Process.Release()
}
