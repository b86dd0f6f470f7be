// Package bench is the command "fermata bench", which measures what checkpoints cost on a site's nodes and storage. It
// needs nothing but an operator's connection to the coordinator.
package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/store"
	"fermata/internal/benchguest"
	"fermata/protocol/api"
	"fermata/protocol/typed"
)

const long = `Measure what checkpoints cost on your nodes and storage, and advise on settings.
It takes about two minutes, and needs no kernel or image.

Each node gets a guest with one processor, which rewrites --size of memory as
fast as it can, with data that neither repeats nor compresses. That is the worst
case for storage. Guests that leave their node no processor lose more work.

  pause      how long a guest stood still, by its node's clock
  lost work  how much later a guest gets to any point after the checkpoint,
             from its own count of work and this machine's clock; the same
             without a checkpoint shows the noise, and may be negative
  storing    new data over the time from the request until it is durable
  no new     the same request when nothing has changed, which shows the fixed
  data       cost of a round, and whether it lies before or after the cut
  metadata   one operation on a name in the repository, in microseconds; a
             commit writes a small file, links it, and waits until it is durable
  direct     a file of the same size (at most 4 GiB) for each node, beside the
             packs, with O_DIRECT; storage.mib_per_s does not limit it
  restart    of the stopped cluster on the same nodes, from a checkpoint that
             they have not read through their page caches
  fabric     frames of 32,000 bytes from the first node's guest to the second's,
             through the switch; and as TCP packets with offloads through the
             transport kernel, if both nodes offer it

Times are those of the worst guest, and storage rates are totals of all nodes.
What cannot be measured is reported with the reason, and is no error. Each
figure is measured 3 to 9 times, as time allows, or as --rounds says. Without
--size, the guests shrink if their first checkpoint takes more than 5 s. After
an interrupt or an error, it prints the figures so far, without advice.

Without --on, it takes up to two nodes that have neither guests nor jobs. It
warns before it shares a node or the repository with running clusters, and asks
on a terminal. It cannot see other work, so reserve the nodes in your batch
system. It refuses if a node lacks memory, or if it might take more than half of
the repository's free space. It needs four times --size for each node.

It removes its cluster, fermata-bench, and its checkpoints, also after an
interrupt. After a kill, the next run does that, or --clean. As of any cluster,
events and small tombstones remain. Only one benchmark runs at a time.`

// Limits of the flags.
const (
	leastMiB  = 16
	mostMiB   = benchguest.MostBytes >> 20
	mostNodes = 1024 // guests of a cluster
)

// options are the flags of the command.
type options struct {
	nodes  []string // empty: any
	mib    int64    // that each guest rewrites
	rounds int      // 0: as time allows
	clean  bool

	mayShrink bool // mib is the default
}

func (o options) bytes() uint64 { return uint64(o.mib) << 20 }

// Command returns the command.
func Command(op *verb.Operator) *cobra.Command {
	var opts options
	var on []string
	c := &cobra.Command{
		Use:   "bench",
		Short: "Measure what checkpoints cost on your nodes and storage",
		Long:  long,
		Example: `  fermata bench
  fermata bench --on 'cn[001-008]' --size 8GiB -o json
  fermata bench --clean`,
		Args: verb.Names(),
	}
	confirm := op.Asks(c)
	c.RunE = func(c *cobra.Command, _ []string) (err error) {
		if opts.nodes, err = parseNodes(on); err != nil {
			return err
		}
		if opts.mib < leastMiB || opts.mib > mostMiB || opts.mib%2 != 0 {
			return app.Usagef("--size: %d MiB, want a multiple of 2 MiB from %d MiB to %d GiB",
				opts.mib, leastMiB, mostMiB>>10)
		}
		if c.Flags().Changed("rounds") && opts.rounds < 1 {
			return app.Usagef("--rounds %d: want at least 1", opts.rounds)
		}
		opts.mayShrink = !c.Flags().Changed("size")
		if err := control.Provide(c.Context(), op); err != nil {
			return err
		}
		op.Env.OnInterrupt("removing what the benchmark has made")
		return op.Call(c.Context(), "run benchmark", func(conn *remote.Conn) error {
			return command{op, conn, opts, confirm}.run(c.Context())
		})
	}
	c.Flags().StringArrayVar(&on, "on", nil, "`NODE`[,…] that get a guest each")
	c.Flags().Int64Var(&opts.mib, "size", 512, "`MiB` that each guest rewrites")
	c.Flags().IntVar(&opts.rounds, "rounds", 0, "how often to measure each figure")
	c.Flags().BoolVar(&opts.clean, "clean", false, "only remove what a killed run has left")
	for _, other := range []string{"on", "size", "rounds"} {
		c.MarkFlagsMutuallyExclusive("clean", other)
	}
	if err := c.RegisterFlagCompletionFunc("on", op.CompleteNodes); err != nil {
		panic(err) // the flag is defined above
	}
	return op.Follows(c)
}

func parseNodes(values []string) (nodes []string, _ error) {
	for _, value := range values {
		names, err := typed.Hosts(value, mostNodes)
		if err != nil {
			return nil, app.Usagef("--on: %w", err)
		}
		if len(names) == 0 {
			return nil, app.Usagef("--on %q: names no node", value)
		}
		for _, name := range names {
			if err := store.CheckName("node", name); err != nil {
				return nil, app.Usagef("--on: %w", err)
			}
			if slices.Contains(nodes, name) {
				return nil, app.Usagef("--on %s: the node is listed twice", name)
			}
			nodes = append(nodes, name)
		}
	}
	return nodes, nil
}

// command is one call of the command.
type command struct {
	*verb.Operator
	conn api.OperatorClient
	options
	confirm func(ctx context.Context, what string) error
}

func (c command) run(ctx context.Context) error {
	turn, err := takeTurn(ctx, c.conn)
	if err != nil {
		return err
	}
	defer turn.end()
	left, err := remove(ctx, c.conn)
	if err != nil {
		return fmt.Errorf("remove what an earlier run has left: %w", err)
	}
	if c.clean {
		return c.Print(left)
	}
	if len(left.Removed) > 0 {
		c.Env.Notice("removed what an earlier run has left: %s", strings.Join(left.Removed, ", "))
	}
	p, err := newPlan(ctx, c.conn, c.options)
	if err != nil {
		return err
	}
	if p.disturbs != "" {
		c.Env.Notice("warning: %s", p.disturbs)
		if err := c.confirm(ctx, "this may slow down the work of others"); err != nil {
			return err
		}
	}
	report, err := c.execute(ctx, turn, p)
	if report != nil { // even after an interrupt, or if the clean-up has failed
		err = errors.Join(err, c.Print(report))
	}
	return err
}

// execute measures, and cleans up in any case.
func (c command) execute(ctx context.Context, turn *turn, p *plan) (*Report, error) {
	display, err := progress.New(ctx, c.Progress, c.Env.Stderr, c.Env.Terminal)
	if err != nil {
		return nil, err
	}
	defer display.Close()
	defer c.Env.RedirectNotices(display)()
	measuring, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(turn.ctx, func() { cancel(context.Cause(turn.ctx)) })()

	t := &trial{op: c.conn, plan: p, show: display.Event}
	report, err := t.run(measuring)
	if err != nil && measuring.Err() != nil {
		err = context.Cause(measuring)
	}
	display.Event(&api.Event{Step: "clean up"})
	return report, errors.Join(err, turn.cleanUp(ctx, c.conn))
}
