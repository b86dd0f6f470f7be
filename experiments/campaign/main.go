// Command campaign measures campaigns of emulated guests on one node. It has these parts:
//
//	rate        Trials of one second, by turns after a fresh boot and after rewinds. The gain depends on the time
//	            of a boot, so there are two systems: the register of the samples, in a RAM disk, and a cloud image.
//	            A fresh trial only waits for its second, while a rewound one has a load, a fault and a check.
//	compose     The three services of configs/campaigns/redis-sentinel: the time to boot them until they are healthy,
//	            and the time from the beginning of a rollback until each has answered on its published port.
//	bugs        configs/campaigns/register.yaml with each planted bug, until a trial fails. That one is shrunk.
//	endurance   The same file without a bug. Meanwhile, the memory and the descriptors of all processes are counted.
//	            The medians of the second and of the last quarter of the run are compared.
//	explore     configs/campaigns/shipper.yaml with its planted bug. For each seed, the time until a trial fails,
//	            without the boot: by "campaign explore", and by blind plans with the same faults, which are stopped
//	            after ten times as long. Then the repaired program is explored.
//	crashes     The crash states of configs/campaigns/sqlite.yaml with synchronous=OFF, and as many with EXTRA.
//
// The time between two trials is from the verdict of one until the next begins its load. Rate and explore need
// a quiet machine. Bugs, endurance and explore take half an hour each.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fermata/experiments/guests/quick"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "campaign"

func main() { os.Exit(result.Main(name, run)) }

var parts = map[string]func(*bench, context.Context) error{
	"rate": (*bench).rate, "bugs": (*bench).bugs, "endurance": (*bench).endurance,
	"explore": (*bench).explore, "crashes": (*bench).crashes, "compose": (*bench).compose,
}

type options struct {
	parts                  []string
	boots, rewinds, trials int
	seeds, states          int
	quick, cloud, json     bool
	top, guestDir, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	chosen := fs.String("parts", "rate", "a `list` of the parts rate, compose, bugs, endurance, explore and crashes")
	fs.BoolVar(&o.quick, "quick", false, "run few trials: shows that the experiment works, but measures little")
	fs.BoolVar(&o.cloud, "cloud", true, "rate: also use the cloud image")
	fs.IntVar(&o.boots, "n", 2, "rate and compose: number of boots of each system")
	fs.IntVar(&o.rewinds, "rewinds", 10, "rate: number of rewinds after each boot; compose: in all")
	fs.IntVar(&o.trials, "trials", 1000, "endurance: number of trials")
	fs.IntVar(&o.seeds, "seeds", 5, "explore: number of seeds")
	fs.IntVar(&o.states, "states", 30, "crashes: number of states")
	fs.StringVar(&o.top, "top", ".", "`directory` of the source tree")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' images")
	fs.StringVar(&o.scratch, "dir", os.TempDir(), "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.quick {
			o.cloud, o.boots, o.rewinds, o.trials = false, 1, 1, leastTrials
			o.seeds, o.states = 1, 10
		}
		o.parts = strings.Split(*chosen, ",")
		for _, part := range o.parts {
			if parts[part] == nil {
				return fmt.Errorf("-parts: there is no part %q", part)
			}
		}
		if min(o.boots, o.rewinds, o.seeds, o.states) < 1 || o.trials < leastTrials {
			return fmt.Errorf("-n, -rewinds, -seeds and -states must be at least 1, and -trials at least %d", leastTrials)
		}
		return nil
	})
	return o, err
}

// row is one quantity of a system, a bug or a group of processes.
type row struct {
	Part     string        `json:"part"`
	Of       string        `json:"of"`
	Quantity string        `json:"quantity"`
	Values   result.Sample `json:"values"`
}

// bench is a lab with the samples, and the result so far.
type bench struct {
	options
	lab      *labrun.Scratch
	samples  string // directory
	progress io.Writer
	doc      result.Document[row]
}

func (b *bench) add(part, of, quantity string, values ...float64) {
	b.doc.Rows = append(b.doc.Rows, row{part, of, quantity, values})
}

func (b *bench) want(goals ...result.Goal) { b.doc.Goals = append(b.doc.Goals, goals...) }

// images returns the RAM disks of the chosen parts.
func (b *bench) images() []quick.Image {
	images := []quick.Image{quick.Register()}
	if slices.Contains(b.parts, "explore") {
		images = append(images, quick.Shipper())
	}
	if slices.Contains(b.parts, "crashes") {
		images = append(images, quick.SQLite())
	}
	return images
}

// out returns the directory for the results of a campaign.
func (b *bench) out(campaign string) string { return filepath.Join(b.lab.Dir, campaign+".results") }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	b := &bench{progress: stderr}
	if b.options, err = parseOptions(args, stderr); err != nil {
		return err
	}
	if b.doc, err = labrun.Begin[row](ctx, name, b.guestDir, "mke2fs", "cpio"); err != nil {
		return err
	}
	if b.lab, err = labrun.NewScratch(ctx, b.scratch, name, 1); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.lab.End()) }()
	if b.samples, err = quick.Stage(ctx, b.top, b.guestDir, filepath.Dir(b.lab.Dir), b.images()...); err != nil {
		return err
	}
	for _, part := range b.parts {
		if err := parts[part](b, ctx); err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
	}
	return b.doc.Print(stdout, b.json, columns)
}

var columns = []result.Column[row]{
	{Name: "PART", Cell: func(r row) string { return r.Part }},
	{Name: "OF", Cell: func(r row) string { return r.Of }},
	{Name: "QUANTITY", Cell: func(r row) string { return r.Quantity }},
	{Name: "VALUE", Cell: func(r row) string { return r.Values.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Values)) }},
}
