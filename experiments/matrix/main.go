// Command matrix injects faults into every step of a checkpoint, and of the commands rollback, restart, start
// and stop. It uses real processes: three nodes with a guest each, two coordinators and three etcd members.
//
// Each combination of command, step and fault is a cell. After each, the cluster must come to rest by itself, in
// a state that agrees with what the command has said. No guest may have been silent for longer than its pause
// budget, no message between guests may be lost, and the newest checkpoint must restart.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "matrix"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	commands, steps, faults []string // empty to select all
	quick                   bool
	labs                    int
	json                    bool
	fermata                 string // path of the binary; empty to build one
	guestDir                string
	scratch                 string
}

func parseOptions(args []string, complaints io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	fs.BoolVar(&o.quick, "quick", false, "try only a sample of the cells")
	fs.IntVar(&o.labs, "labs", 2, "number of labs that try cells at the same time")
	commands := fs.String("commands", "", "comma-separated `list` of commands (default all)")
	steps := fs.String("steps", "", "comma-separated `list` of steps (default all)")
	faults := fs.String("faults", "", "comma-separated `list` of faults (default all)")
	fs.StringVar(&o.fermata, "fermata", "", "fermata `binary` with the build tag failpoints; by default, it is built from this tree")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		var errs []error
		for _, list := range []struct {
			flag, text string
			known      []string
			into       *[]string
		}{
			{"-commands", *commands, commandNames(), &o.commands},
			{"-steps", *steps, stepNames(), &o.steps},
			{"-faults", *faults, faultNames(), &o.faults},
		} {
			errs = append(errs, choose(list.flag, list.text, list.known, list.into))
		}
		if o.labs < 1 {
			errs = append(errs, errors.New("-labs must be positive"))
		}
		return errors.Join(errs...)
	})
	return o, err
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "nsenter", "ip", "etcd", "curl")
	if err != nil {
		return err
	}
	if o.fermata == "" {
		dir, err := os.MkdirTemp(o.scratch, "fermata-matrix-")
		if err != nil {
			return fmt.Errorf("make scratch directory: %w", err)
		}
		defer os.RemoveAll(dir)
		o.fermata = filepath.Join(dir, "fermata")
		if err := labrun.Build(ctx, o.fermata, "failpoints"); err != nil {
			return err
		}
	}
	t := &table{cells: o.cells(), note: result.Notes(stderr)}
	t.rows = make([]row, len(t.cells))
	labs, labsCtx := errgroup.WithContext(ctx)
	for range min(o.labs, len(t.cells)) {
		labs.Go(func() error { return t.fill(labsCtx, o) })
	}
	if err := labs.Wait(); err != nil {
		return err
	}
	var bad float64
	for _, r := range t.rows {
		bad += float64(min(len(r.Findings), 1))
	}
	doc.Rows, doc.Goals = t.rows, []result.Goal{result.AtMost("cells with findings", 0, bad)}
	return doc.Print(stdout, o.json, columns)
}

// table is the work that the labs share.
type table struct {
	cells []cell
	rows  []row        // each is written by the lab that has taken its cell
	taken atomic.Int64 // number of cells
	note  func(string, ...any)
}

// fill tries cells in one lab until all are taken. A lab with a finding is replaced, so that the finding cannot
// affect further cells.
func (t *table) fill(ctx context.Context, o options) error {
	for t.taken.Load() < int64(len(t.cells)) {
		b, err := newRig(ctx, o)
		if err != nil {
			return err
		}
		t.fillWhileGood(ctx, b)
		if err := errors.Join(context.Cause(ctx), b.close()); err != nil {
			return err
		}
	}
	return nil
}

// maxTries bounds the tries of a cell whose step was not reached, because the previous fault has still had effects.
const maxTries = 3

func (t *table) fillWhileGood(ctx context.Context, b *rig) {
	for i := int(t.taken.Add(1)) - 1; i < len(t.cells); i = int(t.taken.Add(1)) - 1 {
		c := t.cells[i]
		r, err := b.try(ctx, c)
		for n := 1; n < maxTries && errors.Is(err, errNotReached); n++ {
			t.note("%s: %v", c, err)
			r, err = b.try(ctx, c)
		}
		if ctx.Err() != nil {
			return
		}
		r.Command, r.Step, r.Fault = c.command.name, c.step.name, c.fault.name
		r.find("the trial has failed", err)
		t.rows[i] = r
		t.note("%d/%d %s: status %d after %.1f s, %s %s", i+1, len(t.cells), c, r.Status, r.TookS, r.Outcome, strings.Join(r.Findings, "; "))
		if len(r.Findings) > 0 {
			t.note("%s", b.lab.Logs())
			return
		}
	}
}

var columns = []result.Column[row]{
	{Name: "command", Cell: func(r row) string { return r.Command }},
	{Name: "step", Cell: func(r row) string { return r.Step }},
	{Name: "fault", Cell: func(r row) string { return r.Fault }},
	{Name: "status", Cell: func(r row) string { return fmt.Sprint(r.Status) }},
	{Name: "s", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.TookS) }},
	{Name: "outcome", Cell: func(r row) string { return r.Outcome }},
	{Name: "silence s", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.SilenceS) }},
	{Name: "findings", Cell: func(r row) string { return strings.Join(r.Findings, "; ") }},
}
