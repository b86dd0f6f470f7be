// Command disk measures how long a checkpoint pauses a guest that has written much to its disks.
//
// Fermata reads disks while the guest runs. The peer is Fermata with --mode stop, which copies disks
// and memory during the pause. Each measurement has its own lab and guest, so that nothing is
// stored before.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "disk"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n        int
	sizes    []int // MiB that the guest writes to each disk, ascending
	disks    int   // largest number of disks
	json     bool
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run a single small round: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of rounds, each with one guest for every row")
	sizes := fs.String("sizes", "0,256,1024", "`MiB` that the guest writes to each disk, ascending")
	fs.IntVar(&o.disks, "disks", 2, "largest number of disks")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files, on a disk")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, *sizes, o.disks = 1, "0,64", 1
		}
		var errs []error
		if o.n < 1 || o.disks < 1 {
			errs = append(errs, fmt.Errorf("-n %d -disks %d: want 1 or more", o.n, o.disks))
		}
		last := -1
		for _, text := range strings.Split(*sizes, ",") {
			size, err := strconv.Atoi(text)
			if err != nil || size <= last {
				errs = append(errs, fmt.Errorf("-sizes %s: want ascending numbers", *sizes))
				break
			}
			o.sizes, last = append(o.sizes, size), size
		}
		return errors.Join(errs...)
	})
	return o, err
}

// arm is a way to capture disks.
type arm struct {
	name string
	args []string // additional arguments of `fermata checkpoint`
}

var arms = []arm{{"live", nil}, {"copy", []string{"--mode", "stop"}}}

// which names the checkpoints of one guest, in their order. The guest writes nothing in between.
var which = []string{"first", "next"}

// row holds the measurements of one kind of checkpoint.
type row struct {
	Arm        string `json:"arm"`
	Disks      int    `json:"disks"`
	WrittenMiB int    `json:"written_mib"` // by the guest to each disk
	Checkpoint string `json:"checkpoint"`

	PauseMS   result.Sample `json:"pause_ms"`
	DisksMS   result.Sample `json:"disks_ms"` // part of the pause for disks
	ReadMiB   result.Sample `json:"read_mib"` // from disks
	StoredMiB result.Sample `json:"stored_mib"`
	DurableS  result.Sample `json:"durable_s"` // from the request until the commit
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	files, err := os.MkdirTemp(o.scratch, "fermata-disk-files-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(files)) }()
	s := stage{options: o, dir: files}
	if err := s.prepare(ctx); err != nil {
		return err
	}
	for disks := 1; disks <= o.disks; disks++ {
		for _, size := range o.sizes {
			for _, a := range arms {
				for _, w := range which {
					doc.Rows = append(doc.Rows, row{Arm: a.name, Disks: disks, WrittenMiB: size, Checkpoint: w})
				}
			}
		}
	}
	note := result.Notes(stderr)
	for round := range o.n {
		for i := 0; i < len(doc.Rows); i += len(which) {
			rows := doc.Rows[i:][:len(which)]
			if err := s.measure(ctx, arms[i/len(which)%len(arms)], rows); err != nil {
				return fmt.Errorf("%s, %d disks, %d MiB: %w", rows[0].Arm, rows[0].Disks, rows[0].WrittenMiB, err)
			}
			note("round %d of %d: %s, %d disks, %d MiB", round+1, o.n, rows[0].Arm, rows[0].Disks, rows[0].WrittenMiB)
		}
	}
	doc.Goals = goals(doc.Rows)
	return doc.Print(stdout, o.json, columns())
}

// goals compares the pause after most writes with the pause after none, for live captures.
func goals(rows []row) []result.Goal {
	var least, most float64
	for _, r := range rows {
		if r.Arm == arms[0].name && r.Checkpoint == which[0] && r.Disks == 1 {
			if least == 0 {
				least = r.PauseMS.Median()
			}
			most = r.PauseMS.Median()
		}
	}
	return []result.Goal{result.AtMost("pause after most writes, over that after fewest", 1.5, most/least)}
}

// stage has the files that all labs use.
type stage struct {
	options
	dir string
}

func (s stage) binary() string { return filepath.Join(s.dir, "fermata") }

// source is an image with the data that guests write to their disks, which is incompressible.
func (s stage) source() string { return filepath.Join(s.dir, "source") }

// empty is the base image of the disks that guests write to.
func (s stage) empty() string { return filepath.Join(s.dir, "empty") }

func (s stage) prepare(ctx context.Context) (err error) {
	if err := labrun.Build(ctx, s.binary()); err != nil {
		return err
	}
	size := int64(max(s.sizes[len(s.sizes)-1], 1)) << 20
	if err := os.WriteFile(s.empty(), nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(s.empty(), size); err != nil {
		return err
	}
	f, err := os.Create(s.source())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	_, err = io.CopyN(f, rand.NewChaCha8([32]byte{}), size*int64(s.disks))
	return err
}

const (
	clusterName = "disk"
	written     = "ALL-WRITTEN" // what the guest prints at the end of its writes
	writeBudget = time.Minute
)

// specification describes a guest that writes to its disks once.
func (s stage) specification(disks, mib int) (string, error) {
	guestDir, err := filepath.Abs(s.guestDir)
	if err != nil {
		return "", err
	}
	kernel, initrd := guests.ImageFiles(guestDir)
	app := guests.Cluster{Count: 1, Work: guests.Idle, Tick: time.Second}
	var script, spec strings.Builder
	fmt.Fprintf(&spec, "  disks:\n    - name: source\n      path: %s\n      format: raw\n      read_only: true\n", s.source())
	// The shell opens /dev/null for a program in the background.
	script.WriteString("mount -t devtmpfs dev /dev; /init & until [ -b /dev/vdb ]; do sleep 1; done; ")
	for i := range disks {
		fmt.Fprintf(&spec, "    - name: d%d\n      path: %s\n      format: raw\n", i+1, s.empty())
		if mib > 0 {
			fmt.Fprintf(&script, "dd if=/dev/vda of=/dev/vd%c bs=1M count=%d skip=%d; ", 'b'+i, mib, i*mib)
		}
	}
	fmt.Fprintf(&script, "sync; echo %s >/dev/console; wait", written)
	// The kernel passes what follows "--" to its first process (admin-guide/kernel-parameters.rst).
	cmdline := fmt.Sprintf("%s rdinit=/bin/sh -- -c \"%s\"", app.Cmdline(1), script.String())
	return fmt.Sprintf("name: %s\nnetworks:\n  - name: lan\ndefaults:\n  accel: tcg\n  memory: %dMiB\n  kernel: %s\n  initrd: %s\n%sguests:\n  - name: %s\n    cmdline: %q\n",
		clusterName, guests.MinMemoryMiB, kernel, initrd, spec.String(), guests.Name(1), cmdline), nil
}

// measure boots a guest, lets it write, and takes a checkpoint for each row.
func (s stage) measure(ctx context.Context, a arm, rows []row) (err error) {
	lab, err := labrun.NewScratchOf(ctx, s.scratch, name, 1, func(l *labrun.Lab) {
		l.Fermata = s.binary()
		l.Args = append(l.Args, "--node-capture", "4096") // room for all copies
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	spec, err := s.specification(rows[0].Disks, rows[0].WrittenMiB)
	if err != nil {
		return err
	}
	if err := lab.Bring(ctx, clusterName, spec); err != nil {
		return err
	}
	consoles := labrun.Consoles{Lab: lab.Lab, Cluster: clusterName, Count: 1}
	err = consoles.Await(ctx, writeBudget, "the guest to write", func(all map[string][]byte) (bool, error) {
		return bytes.Contains(all[guests.Name(1)], []byte(written)), nil
	})
	if err != nil {
		return err
	}
	for i := range rows {
		if err := rows[i].take(ctx, lab.Lab, a); err != nil {
			return err
		}
	}
	return nil
}

// take takes a checkpoint and adds its measurements to r.
func (r *row) take(ctx context.Context, lab *labrun.Lab, a arm) error {
	var taken struct {
		Stored  uint64  `json:"stored_bytes"`
		Durable float64 `json:"durable_ms"`
		Guests  []struct {
			Pause  float64 `json:"pause_ms"`
			Read   uint64  `json:"disk_read_bytes"`
			Reason string  `json:"disks_reason"`
			Phases struct {
				Disks float64 `json:"disks"`
			} `json:"phases_us"`
		} `json:"guests"`
	}
	if err := lab.Command(ctx, io.Discard, &taken, append([]string{"checkpoint", clusterName, "-o", "json"}, a.args...)...); err != nil {
		return err
	}
	if len(taken.Guests) != 1 || taken.Guests[0].Reason != "" {
		return fmt.Errorf("not the checkpoint that was to be measured: %+v", taken)
	}
	g := taken.Guests[0]
	r.PauseMS = append(r.PauseMS, g.Pause)
	r.DisksMS = append(r.DisksMS, g.Phases.Disks/1e3)
	r.ReadMiB = append(r.ReadMiB, float64(g.Read)/(1<<20))
	r.StoredMiB = append(r.StoredMiB, float64(taken.Stored)/(1<<20))
	r.DurableS = append(r.DurableS, taken.Durable/1e3)
	return nil
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "DISKS", Cell: func(r row) string { return strconv.Itoa(r.Disks) }},
		{Name: "WRITTEN MiB", Cell: func(r row) string { return strconv.Itoa(r.WrittenMiB) }},
		{Name: "ARM", Cell: func(r row) string { return r.Arm }},
		{Name: "CHECKPOINT", Cell: func(r row) string { return r.Checkpoint }},
		{Name: "PAUSE ms", Cell: func(r row) string { return r.PauseMS.String() }},
		{Name: "DISKS ms", Cell: func(r row) string { return r.DisksMS.String() }},
		{Name: "READ MiB", Cell: func(r row) string { return r.ReadMiB.String() }},
		{Name: "STORED MiB", Cell: func(r row) string { return r.StoredMiB.String() }},
		{Name: "DURABLE s", Cell: func(r row) string { return r.DurableS.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.PauseMS)) }},
	}
}
