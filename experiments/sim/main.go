// Command sim runs Fermata's decisions through thousands of simulated schedules with faults, and checks
// invariants after every step. It then shows that it would notice mistakes: it finds deliberate bugs.
//
// Each seed has a schedule in three worlds: the steps of checkpoint rounds (package roundsim), what happens between
// them (package supervision), and transient checkpoints (package tiers).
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

	"fermata/experiments/result"
	"fermata/experiments/sim/supervision"
	"fermata/experiments/sim/tiers"
	"fermata/protocol/round/roundsim"
)

const name = "sim"

func main() { os.Exit(result.Main(name, run)) }

// world is a simulation whose runs are determined by a seed.
type world struct {
	name string
	bugs []bug
	run  func(seed uint64) (steps int, err error)
	// shrink runs a smaller schedule that fails, too, and describes it.
	shrink func(seed uint64) (schedule string, err error)
}

var worlds = []world{
	{
		name: "rounds", bugs: roundBugs,
		run: func(seed uint64) (int, error) {
			stats, err := roundsim.Run(roundsim.Storm(seed))
			return stats.Steps, err
		},
		shrink: func(seed uint64) (string, error) {
			cfg := roundsim.Shrink(roundsim.Storm(seed))
			_, err := roundsim.Run(cfg)
			return fmt.Sprintf("%+v", cfg), err
		},
	},
	{
		name: "supervision", bugs: supervisionBugs,
		run: func(seed uint64) (int, error) {
			stats, err := supervision.Run(supervision.Storm(seed))
			return stats.Steps, err
		},
		shrink: func(seed uint64) (string, error) {
			plan := supervision.Shrink(supervision.Storm(seed))
			_, err := supervision.Run(plan)
			return plan.String(), err
		},
	},
	{
		name: "tiers", bugs: tierBugs,
		run: func(seed uint64) (int, error) {
			stats, err := tiers.Run(tiers.Storm(seed))
			return stats.Steps, err
		},
		shrink: func(seed uint64) (string, error) {
			plan := tiers.Shrink(tiers.Storm(seed))
			_, err := tiers.Run(plan)
			return plan.String(), err
		},
	},
}

type options struct {
	worlds       []world
	first, seeds int
	bugs, json   bool
	quick        bool
	scratch      string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	fs.BoolVar(&o.quick, "quick", false, "run only 300 seeds without bugs, and as many with each bug as it takes")
	only := fs.String("world", "", "run only this `world`: rounds, supervision or tiers")
	replay := fs.Int("seed", 0, "run only this seed, without bugs; if it fails, shrink it and print its log")
	fs.IntVar(&o.seeds, "seeds", defaultSeeds, "number of seeds")
	fs.BoolVar(&o.bugs, "bugs", true, "also look for the deliberate bugs")
	fs.StringVar(&o.scratch, "dir", os.TempDir(), "`directory` for the build with bugs")
	o.json, err = result.ParseFlags(fs, args, func() error {
		o.first = max(*replay, 1)
		switch {
		case *replay > 0:
			o.seeds, o.bugs = 1, false
		case o.quick:
			o.seeds = 300
		}
		o.worlds = slices.DeleteFunc(slices.Clone(worlds), func(w world) bool { return *only != "" && w.name != *only })
		if len(o.worlds) == 0 || o.seeds < 1 {
			return errors.New("-world must be rounds, supervision or tiers, and -seeds at least 1")
		}
		return nil
	})
	return o, err
}

const defaultSeeds = 10_000

// row describes the runs of one world, without a bug or with one.
type row struct {
	World     string `json:"world"`
	Bug       string `json:"bug,omitempty"`
	Seeds     int    `json:"seeds"` // with a bug: until it was found; 0: it was not
	Steps     int    `json:"steps,omitempty"`
	Invariant string `json:"invariant,omitempty"` // that the bug has violated
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	var rows []row
	for _, w := range o.worlds {
		r, err := w.runSeeds(ctx, o, note)
		if err != nil {
			return err
		}
		rows = append(rows, r)
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	for _, r := range rows {
		doc.Goals = append(doc.Goals, result.AtLeast(r.World+": seeds", defaultSeeds, float64(r.Seeds)), result.AtLeast(r.World+": steps", 1e6, float64(r.Steps)))
	}
	if o.bugs {
		hunted, err := huntAll(ctx, o, note)
		if err != nil {
			return err
		}
		rows = append(rows, hunted...)
		found := slices.DeleteFunc(slices.Clone(hunted), func(r row) bool { return r.Seeds == 0 })
		doc.Goals = append(doc.Goals, result.AtLeast("deliberate bugs found", float64(len(hunted)), float64(len(found))))
	}
	doc.Rows = rows
	return doc.Print(stdout, o.json, columns)
}

// runSeeds stops at the first seed that fails.
func (w world) runSeeds(ctx context.Context, o options, note func(string, ...any)) (r row, err error) {
	for r.World = w.name; r.Seeds < o.seeds && ctx.Err() == nil; r.Seeds++ {
		seed := uint64(o.first + r.Seeds)
		steps, err := w.run(seed)
		if err != nil {
			note("%s", violation.FindString(err.Error()))
			schedule, err := w.shrink(seed)
			note("a smaller schedule that fails:\n%s\n%v", schedule, err)
			return r, fmt.Errorf("an invariant is violated; repeat with: go run ./experiments/sim -world %s -seed %d", w.name, seed)
		}
		if r.Steps += steps; seed%2000 == 0 {
			note("%s: %d seeds, %d steps", w.name, r.Seeds+1, r.Steps)
		}
	}
	return r, context.Cause(ctx)
}

func huntAll(ctx context.Context, o options, note func(string, ...any)) (rows []row, err error) {
	dir, err := os.MkdirTemp(o.scratch, "fermata-"+name+"-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	program, err := buildWithBugs(ctx, dir)
	if err != nil {
		return nil, err
	}
	for _, w := range o.worlds {
		for _, b := range w.bugs {
			r := row{World: w.name, Bug: b.name}
			if r.Seeds, r.Invariant, err = b.hunt(ctx, program, w, o); err != nil {
				return nil, err
			}
			note("%s: seed %d violates %s", b.name, r.Seeds, r.Invariant)
			rows = append(rows, r)
		}
	}
	return rows, nil
}

var columns = []result.Column[row]{
	{Name: "WORLD", Cell: func(r row) string { return r.World }},
	{Name: "BUG", Cell: func(r row) string { return r.Bug }},
	{Name: "SEEDS", Cell: func(r row) string { return strconv.Itoa(r.Seeds) }},
	{Name: "STEPS OR INVARIANT", Cell: func(r row) string {
		if r.Bug != "" {
			return r.Invariant
		}
		return strconv.Itoa(r.Steps)
	}},
}
