// Command disk measures checkpoints of a guest that has written much to its disks: the pause, the time
// until they are durable, the bytes read and stored, and what the guest's own requests notice.
//
// Fermata reads disks while the guest runs. Its peers are Fermata with --mode stop, and QEMU's savevm
// and blockdev-backup. QEMU's copy-before-write filter without a reader shows what the copies alone
// cost. Each cell has its own guest and storage, so that nothing is stored before.
//
// A guest of 128 MiB fills its disks with incompressible data, and takes the checkpoint "first".
// "next" follows 16 MiB more in one piece, and "scattered" 16 blocks of 64 KiB, one in each MiB.
// "warm" and "cold" are full checkpoints with and without the overlay in the host's page cache. During
// "loaded", the guest reads and writes random blocks of 64 KiB. Its throughput includes the pause; its
// latency does not, because its clock stops. savevm copies no disk data, and blockdev-backup saves no
// memory.
//
// With -loaded, each guest takes only that checkpoint, several times.
//
// The speed of a machine drifts, which looks like a difference between cells. With -turns, the guests
// of all cells stay alive and are checkpointed in turn.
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

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "disk"

func main() { os.Exit(result.Main(name, run)) }

// The arms are the ways to capture disks.
const (
	armLive   = "live"
	armStop   = "stop"
	armSaveVM = "savevm"
	armBackup = "backup"
	armFilter = "filter" // no capture: only the copies of old contents
)

var arms = []string{armLive, armStop, armSaveVM, armBackup, armFilter}

type options struct {
	n, repeats int
	turns      int   // rounds of byTurns; 0: one guest after the other
	loaded     int   // number of loaded checkpoints, in place of all others; 0: one of each kind
	sizes      []int // MiB that the guest writes to all disks together, ascending
	disks      []int // numbers of disks, ascending
	arms       []string
	quick      bool
	json       bool
	guestDir   string
	scratch    string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	fs.BoolVar(&o.quick, "quick", false, "run a single small round: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of rounds, each with one guest for every cell")
	fs.IntVar(&o.repeats, "repeats", 10, "number of incremental live checkpoints of each guest")
	fs.IntVar(&o.turns, "turns", 0, "instead, run all live guests at once and take this `number` of incremental checkpoints by turns")
	fs.IntVar(&o.loaded, "loaded", 0, "instead, take only this `number` of checkpoints under load")
	sizes := fs.String("sizes", "0,256,1024,4096", "`MiB` that the guest writes to all disks together, ascending")
	disks := fs.String("disks", "1,2,4", "`numbers` of disks, ascending; the peers have only the first")
	chosen := fs.String("arms", strings.Join(arms, ","), "`ways` to capture disks")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files, on a disk")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.quick {
			o.n, o.repeats, *sizes, *disks = 1, 1, "32", "1"
		}
		errs := make([]error, 3)
		o.sizes, errs[0] = ascending("sizes", *sizes, 0, 1<<20)
		o.disks, errs[1] = ascending("disks", *disks, 1, 8)
		o.guestDir, errs[2] = filepath.Abs(o.guestDir)
		if o.n < 1 || o.repeats < 1 {
			errs = append(errs, fmt.Errorf("-n %d -repeats %d: want 1 or more", o.n, o.repeats))
		}
		if o.turns < 0 {
			errs = append(errs, fmt.Errorf("-turns %d: want 0 or more", o.turns))
		}
		if o.loaded < 0 || o.loaded > 0 && (o.turns > 0 || slices.Contains(o.sizes, 0)) {
			errs = append(errs, fmt.Errorf("-loaded %d: want 0, or more with -sizes above 0 and without -turns", o.loaded))
		}
		if o.turns > 0 {
			*chosen = armLive
		}
		o.arms = strings.Split(*chosen, ",")
		if slices.ContainsFunc(o.arms, func(a string) bool { return !slices.Contains(arms, a) }) {
			errs = append(errs, fmt.Errorf("-arms %s: want some of %s", *chosen, strings.Join(arms, ",")))
		}
		return errors.Join(errs...)
	})
	return o, err
}

func ascending(flag, list string, least, most int) (numbers []int, err error) {
	last := least - 1
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n <= last || n > most {
			return nil, fmt.Errorf("-%s %s: want ascending numbers from %d to %d", flag, list, least, most)
		}
		numbers, last = append(numbers, n), n
	}
	return numbers, nil
}

// cells returns the guests of one round.
func (o options) cells() (cells []cell) {
	if slices.Contains(o.arms, armLive) && o.loaded == 0 {
		cells = append(cells, cell{Arm: armLive})
	}
	for i, disks := range o.disks {
		for _, size := range o.sizes {
			for _, arm := range o.arms {
				if arm == armLive || i == 0 && (size > 0 || arm != armFilter) {
					cells = append(cells, cell{arm, disks, size})
				}
			}
		}
	}
	return cells
}

// experiment is a run in progress.
type experiment struct {
	options
	dir  string // for its files
	rows table
}

func (x *experiment) binary() string { return filepath.Join(x.dir, "fermata") }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	x := &experiment{}
	if x.options, err = parseOptions(args, stderr); err != nil {
		return err
	}
	doc, err := labrun.Begin[*row](ctx, name, x.guestDir, "qemu-img")
	if err != nil {
		return err
	}
	if x.dir, err = os.MkdirTemp(x.scratch, "fermata-disk-files-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(x.dir)) }()
	if err := labrun.Build(ctx, x.binary()); err != nil {
		return err
	}
	measure := x.oneByOne
	if x.turns > 0 {
		measure = x.byTurns
	}
	if err := measure(ctx, result.Notes(stderr)); err != nil {
		return err
	}
	doc.Rows, doc.Goals = x.rows, x.rows.goals()
	return doc.Print(stdout, x.json, columns())
}

// oneByOne measures one cell after the other.
func (x *experiment) oneByOne(ctx context.Context, note func(string, ...any)) error {
	for round := range x.n {
		for _, c := range x.cells() {
			if err := x.trial(ctx, c); err != nil {
				return fmt.Errorf("%s: %w", c.text(), err)
			}
			note("round %d of %d: %s", round+1, x.n, c.text())
		}
	}
	return nil
}
