package cluster

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newClusterConsoleCommand(o *operator) *cobra.Command {
	var follow, attach bool
	var offset uint64
	var raw bool
	c := &cobra.Command{
		Use:   "console CLUSTER GUEST",
		Short: "Print the serial console output of a guest",
		Long: `Print the serial console output of a guest.

A guest must not be able to command your terminal, so the command removes escape
sequences and control characters. --raw keeps them. So does --offset if the
output is not a terminal, because programs count its bytes.

--follow ends when the guest ends or is rolled back. After a rollback, the
output begins anew.

With --attach, you can also type, one person at a time. Ctrl-] or the end of
standard input detaches. Escape sequences are kept, unless --raw=false.`,
		Example: `  fermata cluster console demo a
  fermata cluster console demo a --follow
  fermata cluster console demo a --attach`,
		Args:              verb.Names("CLUSTER", "GUEST"),
		ValidArgsFunction: o.completeGuests,
		RunE: func(c *cobra.Command, args []string) error {
			ctx, out := c.Context(), o.Env.Stdout
			if !c.Flags().Changed("raw") {
				raw = attach || c.Flags().Changed("offset") && !isTerminal(out)
			}
			if !raw {
				out = &render.Filtered{To: out}
			}
			o.Env.OnInterrupt("the guests keep running")
			if attach {
				return o.Call(ctx, "attach to "+args[0]+"/"+args[1], func(conn *remote.Conn) error {
					return o.attachConsole(ctx, conn, args[0], args[1], out)
				})
			}
			return o.Call(ctx, "read console of "+args[0]+"/"+args[1], func(conn *remote.Conn) error {
				req := &api.ConsoleRequest{Cluster: args[0], Guest: args[1], Offset: offset, Follow: follow}
				return o.copyConsole(ctx, conn, req, out)
			})
		},
	}
	c.Flags().BoolVarP(&follow, "follow", "F", false, "keep printing new output")
	c.Flags().BoolVar(&raw, "raw", false, "keep colours and all other escape sequences")
	c.Flags().Uint64Var(&offset, "offset", 0, "number of `bytes` to skip at the beginning")
	c.Flags().BoolVar(&attach, "attach", false, "type into the console")
	c.MarkFlagsMutuallyExclusive("attach", "offset")
	return c
}

// copyConsole writes the console output to w. If the node no longer has some of it, copyConsole says so.
func (o *operator) copyConsole(ctx context.Context, conn *remote.Conn, req *api.ConsoleRequest, w io.Writer) error {
	var incomplete error
	_, err := remote.ReadConsole(ctx, conn, req, func(data []byte, gap remote.Gap) error {
		if gap.Incomplete && incomplete == nil {
			if incomplete = gap.Err(req.GetGuest()); req.GetFollow() { // which may never end
				_, _ = fmt.Fprintln(o.Env.Stderr, "warning:", incomplete)
			}
		}
		if gap.Skipped > 0 {
			_, _ = fmt.Fprintf(o.Env.Stderr, "%d bytes of older output are no longer available; "+
				"console_mib in the node's agent.yaml sets how much is kept\n", gap.Skipped)
		}
		_, err := w.Write(data)
		return err
	})
	if err == nil && incomplete != nil {
		return fault.WithHint(incomplete, "free some space there; a restart or rollback begins a new console")
	}
	return err
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
