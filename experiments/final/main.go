// Command final measures how soon a final checkpoint is durable if its guest rewrites its memory on all processors. It
// compares that with the same data from an idle guest, and with an ordinary checkpoint of the busy one.
//
// Each arm has labs of its own, which take turns. Every checkpoint is a full one into an empty repository. After a
// final one, the guest is restarted eagerly. The idle guest has rewritten the same memory for a second, and then
// sleeps.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	name = "final"

	systemMiB = 192             // memory of a guest in addition to its load
	rest      = time.Second     // before each checkpoint
	slower    = 1.2             // bounds the time of the busy guest, relative to that of the idle one
	idleAfter = 1 * time.Second // see the package comment
)

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n, rounds, mib    int
	json              bool
	guestDir, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "use small guests once: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of checkpoints in each lab")
	fs.IntVar(&o.rounds, "rounds", 2, "number of labs for each arm")
	fs.IntVar(&o.mib, "mib", 512, "size of the memory that the guest rewrites")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guest's kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, o.rounds, o.mib = 1, 1, 16
		}
		if min(o.n, o.rounds, o.mib) < 1 {
			return errors.New("-n, -rounds and -mib: want 1 or more")
		}
		return nil
	})
	return o, err
}

// row holds the measurements of one kind of checkpoint of one kind of guest.
type row struct {
	Arm       string        `json:"arm"`
	DurableMS result.Sample `json:"durable_ms"`
	NewMiB    result.Sample `json:"new_mib"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	doc.Rows = []row{{Arm: "idle, final"}, {Arm: "busy, final"}, {Arm: "busy, ordinary"}}
	idle, busy, ordinary := &doc.Rows[0], &doc.Rows[1], &doc.Rows[2]
	for round := range o.rounds {
		result.Notes(stderr)("round %d of %d", round+1, o.rounds)
		if err := measure(ctx, o, idleAfter, idle, nil); err != nil {
			return fmt.Errorf("idle guest: %w", err)
		}
		if err := measure(ctx, o, 0, busy, ordinary); err != nil {
			return fmt.Errorf("busy guest: %w", err)
		}
	}
	ratio := busy.DurableMS.Median() / idle.DurableMS.Median()
	doc.Goals = append(doc.Goals, result.AtMost("time until a final checkpoint is durable, busy / idle", slower, ratio))
	return doc.Print(stdout, o.json, []result.Column[row]{
		{Name: "ARM", Cell: func(r row) string { return r.Arm }},
		{Name: "DURABLE ms", Cell: func(r row) string { return r.DurableMS.String() }},
		{Name: "NEW MiB", Cell: func(r row) string { return r.NewMiB.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.DurableMS)) }},
	})
}

// measure runs a guest that writes for some time, or for ever if that is 0. It takes no ordinary checkpoints if their
// row is nil.
func measure(ctx context.Context, o options, writes time.Duration, final, ordinary *row) (err error) {
	lab, err := labrun.NewScratch(ctx, o.scratch, name, 1)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	cpus := runtime.NumCPU()
	writer := guests.Writer{MiB: o.mib, Threads: cpus, Length: writes}
	app := guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: writer}
	line := "FERMATA DIRTY "
	if writes > 0 {
		line = "FERMATA DIRTY-EXIT "
	}
	ready := func(console []byte) bool { return bytes.Contains(console, []byte(line)) }
	vcpus := fmt.Sprintf("    vcpus: %d\n", cpus)
	if err := lab.BringGuests(ctx, name, o.guestDir, o.mib+systemMiB, app, ready, vcpus); err != nil {
		return err
	}
	for range o.n {
		if ordinary != nil {
			if err := ordinary.take(ctx, lab.Lab); err != nil {
				return err
			}
		}
		if err := final.take(ctx, lab.Lab, "--then", "stop"); err != nil {
			return err
		}
		if err := lab.Command(ctx, io.Discard, nil, "restart", name, "--eager"); err != nil {
			return err
		}
	}
	return nil
}

// take empties the repository, and adds a checkpoint with these flags to the row.
func (r *row) take(ctx context.Context, lab *labrun.Lab, flags ...string) error {
	if err := errors.Join(lab.DeleteCheckpoints(ctx, name), wait.For(ctx, rest)); err != nil {
		return err
	}
	var report printed.Checkpoint
	err := lab.Command(ctx, io.Discard, &report, append([]string{"checkpoint", name, "--full", "-o", "json"}, flags...)...)
	r.DurableMS, r.NewMiB = append(r.DurableMS, report.DurableMS), append(r.NewMiB, float64(report.NewBytes>>20))
	return err
}
