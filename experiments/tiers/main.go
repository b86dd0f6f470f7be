// Command tiers measures transient checkpoints, drains and trickle beside direct checkpoints, with two guests on two
// nodes and a repository that takes 100 MB/s.
//
// The part levels takes each kind of checkpoint in turns, after the guests have rewritten the same memory. The parts
// idle and busy take ten transient checkpoints a second, in turns with none. The part steady takes them for ten minutes
// while the guests write 16 MiB a second, with a drain each minute. The guests, both nodes, the coordinator and etcd
// share the processors of one machine.
//
// The part sooner takes only transient and direct checkpoints, also with the binary of -other, and adds the processor
// time of the agents.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "tiers"

func main() { os.Exit(result.Main(name, run)) }

var parts = map[string]func(*bench, context.Context) error{
	"levels": (*bench).levels, "idle": (*bench).idle, "busy": (*bench).busy, "steady": (*bench).steady,
	"sooner": (*bench).sooner,
}

type options struct {
	parts    []string
	n        int
	loadMiB  int
	window   time.Duration
	length   time.Duration
	json     bool
	binary   string
	other    string
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "show that the experiment works, but measure nothing")
	list := fs.String("parts", "levels,idle,busy,steady", "`list` of parts")
	fs.IntVar(&o.n, "n", 4, "turns of each method")
	fs.IntVar(&o.loadMiB, "mib", 64, "memory that each guest rewrites between two checkpoints of levels and sooner")
	fs.DurationVar(&o.window, "window", 3*time.Second, "length of a turn in the parts idle and busy")
	fs.DurationVar(&o.length, "for", 10*time.Minute, "length of the part steady")
	fs.StringVar(&o.binary, "fermata", "", "absolute `path` of the binary to measure (default: build one)")
	fs.StringVar(&o.other, "other", "", "`commit` or path of a binary with which the part sooner compares it")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guest's kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", os.TempDir(), "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, o.loadMiB, o.window, o.length, *list = 1, 4, 500*time.Millisecond, time.Second, "levels,steady"
		}
		if min(o.n, o.loadMiB) < 1 || min(o.window, o.length) < 5*interval {
			return fmt.Errorf("want -n and -mib of 1 or more, and -window and -for of %s or more", 5*interval)
		}
		o.parts = strings.Split(*list, ",")
		for _, part := range o.parts {
			if parts[part] == nil {
				return fmt.Errorf("-parts: %q is none of levels, idle, busy, steady, sooner", part)
			}
		}
		return nil
	})
	return o, err
}

// row is one figure, beside what it is compared with.
type row struct {
	Figure string        `json:"figure"` // with its unit
	Value  result.Sample `json:"value"`
	Peer   string        `json:"peer,omitempty"`
	Beside result.Sample `json:"beside,omitempty"`
}

func (r row) ratio() float64 { return r.Value.Median() / r.Beside.Median() }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	if o.other, err = release.Find(ctx, o.other); err != nil {
		return err
	}
	for _, part := range o.parts {
		b := &bench{options: o, doc: &doc, progress: stderr}
		if err := errors.Join(parts[part](b, ctx), b.end()); err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
	}
	return doc.Print(stdout, o.json, []result.Column[row]{
		{Name: "FIGURE", Cell: func(r row) string { return r.Figure }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Value)) }},
		{Name: "VALUE", Cell: func(r row) string { return r.Value.String() }},
		{Name: "BESIDE", Cell: func(r row) string { return r.Peer + " " + r.Beside.String() }},
	})
}
