// Command jobscripts runs job scripts under a real Slurm twice: without Fermata, and with "fermata run" through
// requeues. Their files, output and status must be equal. README.md describes the method, and how to add a script.
//
// With -demo, it shows LAMMPS through a time limit and the loss of a node.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/experiments/slurmsite"
)

const name = "jobscripts"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	slurmsite.Config
	plan
	scripts                     []script
	repeat                      string // the flags that repeat the plan
	native, verbose, demo, json bool
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	names := fs.String("scripts", "*", "comma-separated `patterns` of scripts")
	ways := fs.String("ways", "requeue,usr1,kill", "comma-separated `list` of the ways in which attempts end")
	fs.Uint64Var(&o.seed, "seed", rand.Uint64N(1e6), "`number` that decides the ways and moments (default random)")
	fs.IntVar(&o.requeues, "requeues", 1, "`number` of requeues between each pair of milestones")
	fs.IntVar(&o.Members, "at-once", 3, "`number` of scripts that run at the same time")
	fs.BoolVar(&o.native, "native", false, "run only the arm without Fermata")
	fs.BoolVar(&o.verbose, "v", false, "show what each arm has written")
	fs.BoolVar(&o.demo, "demo", false, "show LAMMPS instead")
	fs.BoolVar(&o.Rootless, "rootless", false, "install nothing, and give the users only the bundle")
	fs.StringVar(&o.Fermata, "fermata", "", "fermata `binary`; by default, it is built from this tree")
	fs.StringVar(&o.Configs, "configs", "configs", "`directory` with the samples")
	fs.StringVar(&o.GuestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel; images go beside it")
	o.json, err = result.ParseFlags(fs, args, func() (err error) {
		if o.demo {
			*names, o.Members = demoScript, 1
		}
		if o.Members < 1 || o.requeues < 0 {
			return errors.New("want -at-once of 1 or more, and -requeues of 0 or more")
		}
		known := []way{requeue, warning, kill}
		for _, name := range strings.Split(*ways, ",") {
			i := slices.IndexFunc(known, func(w way) bool { return w.name == name })
			if i < 0 {
				return fmt.Errorf("-ways: there is no way %q", name)
			}
			o.ways = append(o.ways, known[i])
		}
		o.scripts, err = loadScripts(strings.Split(*names, ",")...)
		return err
	})
	o.repeat = fmt.Sprintf("go run ./experiments/%s -seed %d -requeues %d -ways %s", name, o.seed, o.requeues, *ways)
	if o.Rootless {
		o.repeat += " -rootless"
	}
	return o, err
}

// row is the result of one script.
type row struct {
	Script  string  `json:"script"`
	Seconds float64 `json:"seconds"`
	Finding string  `json:"finding,omitempty"`
}

var columns = []result.Column[row]{
	{Name: "script", Cell: func(r row) string { return r.Script }},
	{Name: "s", Cell: func(r row) string { return fmt.Sprintf("%.0f", r.Seconds) }},
	{Name: "finding", Cell: func(r row) string { return fmt.Sprintf("%.150s", r.Finding) }},
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.GuestDir, append([]string{"mksquashfs"}, slurmsite.Programs...)...)
	if err != nil {
		return err
	}
	o.note = result.Notes(stderr)
	o.note("starting Slurm %s with three nodes; the seed is %d", slurmsite.Version(), o.seed)
	c, err := openCentre(ctx, o.Config, o.scripts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.End()) }()
	if o.demo {
		return demo(ctx, desk{c, c.Members()[0]}, o, stdout)
	}
	doc.Rows = o.tryAll(ctx, c)
	failed := slices.DeleteFunc(slices.Clone(doc.Rows), func(r row) bool { return r.Finding == "" })
	doc.Goals = []result.Goal{result.AtMost("scripts with findings", 0, float64(len(failed)))}
	if err := errors.Join(ctx.Err(), doc.Print(stdout, o.json, columns)); err != nil || len(failed) == 0 {
		return err
	}
	if o.verbose {
		o.note("%s", c.Logs())
	}
	return fmt.Errorf("%d of %d scripts have findings", len(failed), len(doc.Rows))
}

// tryAll lets each user try one script after another.
func (o options) tryAll(ctx context.Context, c *centre) []row {
	rows, waiting := make([]row, len(o.scripts)), make(chan int, len(o.scripts))
	for i := range o.scripts {
		waiting <- i
	}
	close(waiting)
	var users sync.WaitGroup
	for _, user := range c.Members() {
		users.Go(func() {
			for i := range waiting {
				s, begun := o.scripts[i], time.Now()
				err := o.try(ctx, desk{c, user}, s)
				if rows[i] = (row{Script: s.name, Seconds: time.Since(begun).Seconds()}); err == nil {
					o.note("%s: good", s.name)
				} else if rows[i].Finding, _, _ = strings.Cut(err.Error(), "\n"); ctx.Err() == nil {
					o.note("%s: FAIL: %v\nrepeat: %s -scripts %[1]s", s.name, err, o.repeat)
				}
			}
		})
	}
	users.Wait()
	return rows
}

func (o options) try(ctx context.Context, d desk, s script) error {
	native, err := d.natively(ctx, s)
	o.show(s.name+" without Fermata", native)
	if err != nil {
		return fmt.Errorf("without Fermata: %w", err)
	}
	if o.native {
		return nil
	}
	inGuests, err := d.compare(ctx, s, native, o.plan)
	o.show(s.name+" with Fermata", inGuests)
	return err
}

// show prints the beginning of each file that an arm has written.
func (o options) show(arm string, left outcome) {
	if !o.verbose {
		return
	}
	var text strings.Builder
	for _, name := range left.files.Paths() {
		if f := left.files[name]; !f.Mode.IsDir() && !f.Modified.Equal(inputTime) {
			if fmt.Fprintf(&text, "--- %s %s, %d bytes\n", f.Mode, name, len(f.Content)); isText(f.Content) {
				lines := slices.Collect(strings.Lines(f.Content))
				fmt.Fprintln(&text, strings.TrimSuffix(strings.Join(lines[:min(len(lines), 40)], ""), "\n"))
			}
		}
	}
	o.note("%s: %+v\n%s", arm, left.endings, &text)
}
