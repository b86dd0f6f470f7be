// Command rootless compares a job that brings its own daemons with the same job in an installation.
//
// Two real Slurms run side by side: one with an installed Fermata, and one whose user has only the bundle. In each
// turn, both get a job of "fermata run" on two nodes, which prints ten lines a second. Each job is requeued once, and
// held meanwhile, so that only one runs at a time. Every other turn has the opposite order. Both times run from the
// start of the batch script until a new line is in the job's output. The image is in the cache by then.
//
// The installation has its repository and its guests' disks in memory, and the other site has them on a disk. Only the
// installation has userfaultfd, and so restarts lazily.
//
// The memory is the peak of the sum over the job's processes on one node, without QEMU and the guests' memory. It
// includes the copies of pages that a checkpoint takes. Here all nodes share the pages of a program, which makes PSS
// too small. So the figure "alone" counts each program's pages in full, as on a machine of its own.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/experiments/slurmsite"
)

const name = "rootless"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	slurmsite.Config
	n    int
	json bool
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "one turn: shows that the experiment works")
	fs.IntVar(&o.n, "n", 5, "number of turns")
	fs.StringVar(&o.Configs, "configs", "configs", "`directory` with the samples")
	fs.StringVar(&o.GuestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.n < 1 {
			return errors.New("want -n of 1 or more")
		}
		return nil
	})
	if *quick {
		o.n = 1
	}
	return o, err
}

// row is one figure. Each ratio is of two values in one turn.
type row struct {
	Figure    string        `json:"figure"`
	Own       result.Sample `json:"own"`
	Installed result.Sample `json:"installed"`
	Ratio     result.Sample `json:"ratio"`
}

// The figures of a job, which are also the rows.
const (
	firstLine = iota
	nextLine
	firstNodePSS
	firstNodeAlone
	otherNodePSS
	otherNodeAlone
	figures
)

var labels = [figures]string{
	"first line, s", "next line after a requeue, s",
	"first node, PSS, MiB", "first node alone, MiB", "other node, PSS, MiB", "other node alone, MiB",
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.GuestDir, slurmsite.Programs...)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	note("starting two sites, and filling their caches")
	own, installed := &arm{}, &arm{}
	defer func() { err = errors.Join(err, own.end(), installed.end()) }()
	var starts errgroup.Group
	for _, a := range []*arm{own, installed} {
		cfg := o.Config
		cfg.Rootless = a == own
		starts.Go(func() error { return a.start(ctx, cfg) })
	}
	if err := starts.Wait(); err != nil {
		return err
	}
	doc.Rows = make([]row, figures)
	order := []*arm{own, installed}
	for turn := range o.n {
		note("turn %d", turn+1)
		if err := takeTurn(ctx, order); err != nil {
			return fmt.Errorf("turn %d: %w", turn+1, err)
		}
		for i := range doc.Rows {
			r, a, b := &doc.Rows[i], own.got[i], installed.got[i]
			*r = row{labels[i], append(r.Own, a), append(r.Installed, b), append(r.Ratio, a/b)}
		}
		slices.Reverse(order)
	}
	doc.Goals = []result.Goal{
		result.AtMost("first line, own over installed", 1.5, doc.Rows[firstLine].Ratio.Median()),
		result.AtMost("next line after a requeue, own over installed", 1.5, doc.Rows[nextLine].Ratio.Median()),
		result.AtMost("memory of the job's processes on a node, MiB", 200,
			slices.Max(slices.Concat(doc.Rows[firstNodeAlone].Own, doc.Rows[otherNodeAlone].Own))),
	}
	return doc.Print(stdout, o.json, columns)
}

// takeTurn lets one job wait in the queue while the other runs.
func takeTurn(ctx context.Context, order []*arm) error {
	for _, attempt := range []func(*arm, context.Context) error{(*arm).begin, (*arm).resume} {
		for _, a := range order {
			if err := attempt(a, ctx); err != nil {
				return fmt.Errorf("%w; the job has printed:\n%s", err, a.output())
			}
		}
	}
	return nil
}

var columns = []result.Column[row]{
	{Name: "FIGURE", Cell: func(r row) string { return r.Figure }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Own)) }},
	{Name: "OWN", Cell: func(r row) string { return r.Own.String() }},
	{Name: "INSTALLED", Cell: func(r row) string { return r.Installed.String() }},
	{Name: "RATIO", Cell: func(r row) string { return r.Ratio.String() }},
}
