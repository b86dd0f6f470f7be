// Command walk takes seeded random steps on real guests, disturbs them, and checks that no guest is ever wrong and no
// checkpoint lost. README.md describes the steps, the oracles and the report.
//
//	go run ./experiments/walk [-seed 1] [-seeds 4] [-steps 100] [-parallel 2]
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/experiments/internal/cephfs"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/experiments/walk/internal/cover"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/image"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/walker"
)

// options holds the flags.
type options struct {
	walker.Config // of the first seed

	seeds, parallel    int
	limit              time.Duration
	keepGoing, verbose bool
	bundle             string
	cover              string   // the directory with the sum of the coverage; empty: it is not measured
	with               []string // the traits that each seed has
	moves              []string // replace those that the seeds would draw
	repeat             string   // the flags that a repetition of one seed needs
}

func main() {
	if rig.IsIsolated() {
		os.Exit(result.Main("walk", serveSeed))
	}
	os.Exit(result.Main("walk", run))
}

func parse(args []string, stderr io.Writer) (o options, asJSON bool, err error) {
	flags := flag.NewFlagSet("walk", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Uint64Var(&o.Seed, "seed", 1, "the first seed")
	flags.IntVar(&o.seeds, "seeds", 1, "number of seeds")
	flags.IntVar(&o.Steps, "steps", 100, "number of steps for each seed")
	flags.IntVar(&o.parallel, "parallel", 2, "number of seeds that run at once")
	flags.DurationVar(&o.limit, "for", 0, "begin no step after this `time`")
	flags.IntVar(&o.AtLeast, "at-least", 0, "number of steps that the first seed takes even after that time")
	flags.BoolVar(&o.keepGoing, "keep-going", false, "go on to further seeds after a failure")
	flags.BoolVar(&o.verbose, "v", false, "print each step, command and event")
	flags.StringVar(&o.Dir, "dir", os.TempDir(), "`directory` that keeps the logs of failed seeds")
	flags.StringVar(&o.Fermata, "fermata", "", "the `binary` to test; default: this tree, with failpoints")
	flags.StringVar(&o.Kernel, "guest", "", "the guest's `kernel` from -bundle, without containers; default: compile it")
	flags.StringVar(&o.GuestDir, "guest-dir", "build/guest", "`directory` with the kernel for containers")
	flags.StringVar(&o.bundle, "bundle", "", "only write fermata and guest to this `directory`, for another machine")
	flags.StringVar(&o.cover, "cover", "", "add the code reached to the sum in this `directory`; -seeds 0 only prints it")
	flags.StringVar(&o.Accel, "accel", "tcg", "tcg or kvm")
	flags.IntVar(&o.Slow, "slow", 1, "multiply leases and time limits by this `factor`, for a slow or busy machine")
	flags.BoolVar(&o.Ceph, "ceph", false, "keep the repository on a private CephFS, and add its faults to the steps")
	with := flags.String("with", "", "`settings` for all seeds, with commas: "+strings.Join(plan.Traits(), ", "))
	without := flags.String("without", "", "settings and `steps` to leave out: "+strings.Join(optionalSteps(), ", "))
	favour := flags.String("favour", "", "`steps` to take often, with commas")
	moves := flags.String("moves", "", "take only these `moves`, in their order, such as checkpoint+cancel,rollback")
	asJSON, err = result.ParseFlags(flags, args, func() error {
		isComma := func(c rune) bool { return c == ',' }
		o.Without, o.Favour = strings.FieldsFunc(*without, isComma), strings.FieldsFunc(*favour, isComma)
		o.with, o.moves = strings.FieldsFunc(*with, isComma), strings.FieldsFunc(*moves, isComma)
		if o.Kernel != "" || o.bundle != "" {
			o.Without = append(o.Without, contained)
		}
		return o.check()
	})
	flags.Visit(func(f *flag.Flag) {
		if slices.Contains(strings.Fields("fermata guest guest-dir accel slow ceph with without favour moves"), f.Name) {
			o.repeat += fmt.Sprintf(" -%s=%s", f.Name, f.Value)
		}
	})
	return o, asJSON, err
}

const contained = plan.Container

// optionalSteps leaves one step that always has something to do.
func optionalSteps() []string {
	return slices.DeleteFunc(walker.Names(), func(name string) bool { return name == "checkpoint" })
}

func (o options) check() (err error) {
	if min(o.Steps, o.parallel, o.Slow) < 1 || o.limit < 0 || o.seeds < 0 || o.seeds == 0 && o.cover == "" {
		err = errors.New("-seeds, -steps, -parallel, -slow and -for must be positive")
	}
	if o.cover != "" && o.Fermata+o.bundle != "" {
		err = errors.Join(err, errors.New("-cover builds a binary of its own, so it excludes -fermata and -bundle"))
	}
	if o.Accel != "tcg" && o.Accel != "kvm" {
		err = errors.Join(err, fmt.Errorf("-accel %s: want tcg or kvm", o.Accel))
	}
	for _, path := range []string{o.Fermata, o.Kernel} {
		if info, statErr := os.Stat(path); path != "" && (statErr != nil || info.IsDir()) {
			err = errors.Join(err, fmt.Errorf("%s is not a file; -fermata and -guest want the path of one", path))
		}
	}
	for _, name := range o.Favour {
		if !slices.Contains(walker.Names(), name) {
			err = errors.Join(err, fmt.Errorf("-favour %s: want some of %s", name, strings.Join(walker.Names(), ", ")))
		}
	}
	for _, m := range plan.Script(o.Seed, o.moves) {
		if wrong := walker.CheckMove(m); wrong != nil {
			err = errors.Join(err, fmt.Errorf("-moves: %w", wrong))
		}
	}
	for _, name := range o.with {
		if !slices.Contains(plan.Traits(), name) {
			err = errors.Join(err, fmt.Errorf("-with %s: want some of %s", name, strings.Join(plan.Traits(), ", ")))
		} else if slices.Contains(o.Without, name) {
			err = errors.Join(err, fmt.Errorf("-with %s: -without, -guest or -bundle rules it out", name))
		}
	}
	optional := append(optionalSteps(), plan.Traits()...)
	for _, name := range o.Without {
		if !slices.Contains(optional, name) {
			err = errors.Join(err, fmt.Errorf("-without %s: want some of %s", name, strings.Join(optional, ", ")))
		}
	}
	return err
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, asJSON, err := parse(args, stderr)
	if err != nil {
		return err
	}
	if o.bundle != "" {
		return o.build(ctx, o.bundle)
	}
	var r report
	if o.cover != "" {
		r, err = walkCovered(ctx, o, stderr)
	} else {
		r, err = buildAndWalk(ctx, o, stderr)
	}
	switch {
	case err != nil && r.Seeds == 0:
	case asJSON:
		err = errors.Join(err, json.NewEncoder(stdout).Encode(r))
	default:
		r.print(stdout)
	}
	if len(r.Failures) > 0 {
		err = errors.Join(err, fmt.Errorf("%d of %d seeds have failed", len(r.Failures), r.Seeds))
	}
	return err
}

func buildAndWalk(ctx context.Context, o options, progress io.Writer) (report, error) {
	needs := []string{result.QEMU, "ip", "nsenter", "mount"}
	if o.Ceph {
		needs = append(needs, cephfs.Programs()...)
	}
	if err := result.Need(needs); err != nil {
		return report{}, err
	}
	programs, err := os.MkdirTemp("", "fermata-walk-")
	if err != nil {
		return report{}, err
	}
	defer os.RemoveAll(programs)
	if err := o.build(ctx, programs); err != nil {
		return report{}, err
	}
	return walkSeeds(ctx, o, progress)
}

// walkCovered is buildAndWalk with a binary that counts. A run that fails or is interrupted counts, too.
func walkCovered(ctx context.Context, o options, progress io.Writer) (r report, err error) {
	if r = newReport(); o.seeds > 0 {
		if err := os.MkdirAll(o.cover, 0o755); err != nil {
			return r, err
		}
		measured, failure := cover.Begin(ctx)
		if failure != nil {
			return r, failure
		}
		o.Counters = measured.Counters
		r, err = buildAndWalk(ctx, o, progress)
		err = errors.Join(err, measured.End(context.WithoutCancel(ctx), o.cover))
	}
	var unread error
	r.Coverage, unread = cover.Read(o.cover)
	return r, cmp.Or(err, unread)
}

func (o options) hasContainers() bool {
	for i := range o.seeds {
		if o.nth(i).Settings.Container {
			return true
		}
	}
	return false
}

// build writes the programs that no flag names to dir, and makes all paths absolute.
func (o *options) build(ctx context.Context, dir string) (err error) {
	for _, path := range []*string{&dir, &o.Dir, &o.Fermata, &o.Kernel, &o.GuestDir} {
		if *path != "" {
			if *path, err = filepath.Abs(*path); err != nil {
				return err
			}
		}
	}
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.MkdirAll(o.Dir, 0o755)); err != nil {
		return err
	}
	if o.hasContainers() {
		if _, err := os.Stat(filepath.Join(o.GuestDir, "vmlinuz")); err != nil {
			return fmt.Errorf("%w; run make guests, or give -without %s", err, contained)
		}
		o.Program = filepath.Join(dir, "program")
		err = image.BuildProgram(ctx, o.Program)
	}
	if o.Fermata == "" && err == nil {
		o.Fermata = filepath.Join(dir, "fermata")
		flags := []string{"-tags", "failpoints"}
		if o.cover != "" {
			flags = cover.BuildFlags("failpoints")
		}
		if err = labrun.BuildWith(ctx, o.Fermata, flags...); err == nil && o.hasContainers() {
			_, err = containers.Provide(ctx, o.Fermata, o.GuestDir) // each rig has its own copy of the kernel
		}
	}
	if o.Kernel == "" && err == nil {
		o.Kernel = filepath.Join(dir, "guest")
		err = guest.Build(ctx, o.Kernel)
	}
	return err
}
