// Command store compares Fermata's repository with other tools that can store RAM images. It
// measures how fast each tool stores and restores the same images of real guests, how much space
// they take, and how long it takes to delete a generation.
//
// The images come from checkpoints that the experiment takes of several guests, in several
// generations. Programs have filled the guests' free memory with bytes that neither compress nor
// repeat. Images and restored files are in memory (tmpfs), and what the tools store is on a disk.
// Rates count only pages that are not all zeros. The experiment also measures the parts of
// Fermata's work separately, to show how much time is spent on anything else.
//
// The step "full" stores the first generation, "next" the second and the third, and "unchanged" the
// third again. "restore" restores the last one, and "prune" forgets the first. Like a node agent,
// Fermata stores all generations in one process, and asks the file system where the holes are. The
// other tools read the holes, and restic always encrypts. They restore from the page cache, which
// Fermata bypasses. zstd and qemu-img do not wait for the disk.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "store"

func main() {
	if len(os.Args) > 1 && os.Args[1] == workerArg {
		if err := work(os.Args[2:], os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(result.Main(name, run))
}

type options struct {
	n         int
	guests    int
	memoryMiB int
	work      time.Duration // how long the guests work between two generations
	json      bool
	guestDir  string
	scratch   string
	disk      string
}

// generations is the number of checkpoints whose images are stored.
const generations = 3

func parseOptions(args []string, complaints io.Writer) (options, error) {
	o := options{work: 4 * time.Second}
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run one round with two small guests: shows that the experiment works, but measures nothing")
	fs.IntVar(&o.n, "n", 3, "number of rounds, each with every tool")
	fs.IntVar(&o.guests, "guests", 2, "number of guests")
	fs.IntVar(&o.memoryMiB, "memory", 320, "memory of each guest in `MiB`")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for images, which should be in memory")
	fs.StringVar(&o.disk, "disk", os.TempDir(), "`directory` for what the tools store")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, o.guests, o.memoryMiB, o.work = 1, 2, guests.MinMemoryMiB, time.Second
		}
		var errs []error
		for _, f := range []struct {
			flag               string
			value, least, most int
		}{{"-n", o.n, 1, 1000}, {"-guests", o.guests, 1, 16}, {"-memory", o.memoryMiB, guests.MinMemoryMiB, 1 << 14}} {
			if f.value < f.least || f.value > f.most {
				errs = append(errs, fmt.Errorf("%s %d: want %d to %d", f.flag, f.value, f.least, f.most))
			}
		}
		return errors.Join(errs...)
	})
	return o, err
}

// step is one measured operation of a tool.
type step string

const (
	full      step = "full"      // store the first generation in an empty repository
	next      step = "next"      // store the second and the third generation
	unchanged step = "unchanged" // store the third generation again
	restore   step = "restore"   // restore the third generation
	pruning   step = "prune"     // delete the first generation
)

// row holds the measurements of one step of one tool.
type row struct {
	Tool      string        `json:"tool"`
	Step      step          `json:"step"`
	DataBytes int64         `json:"data_bytes"`               // part of Bytes in pages that are not all zeros, by their share in the first generation
	Bytes     int64         `json:"bytes"`                    // bytes of RAM that the step stores or restores
	MBPerS    result.Sample `json:"mb_per_s,omitempty"`       // of DataBytes, by wall-clock time; none for prune
	CoreMBPS  result.Sample `json:"mb_per_s_core,omitempty"`  // by processor time
	Seconds   result.Sample `json:"seconds"`                  // wall-clock time
	Processor result.Sample `json:"cpu_s"`                    // processor time
	PeakMiB   result.Sample `json:"peak_mib"`                 // peak memory of the process; for Fermata, the steps that store share one process
	Stored    int64         `json:"stored_bytes"`             // size of the repository after the step, in the last round
	OfLimit   result.Sample `json:"share_of_limit,omitempty"` // processor time of its parts, measured separately, divided by that of the step
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "restic", "borg", "zstd", "qemu-img")
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.scratch, "fermata-store-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	note := result.Notes(stderr)
	in, err := takeImages(ctx, o, filepath.Join(dir, "images"), note)
	if err != nil {
		return fmt.Errorf("take images: %w", err)
	}
	note("%d MB of RAM a generation, %d MB of the first not zero", in.bytes/1e6, in.data/1e6)
	disk, err := os.MkdirTemp(o.disk, "fermata-store-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(disk)) }()
	in.stored = filepath.Join(disk, "stored")
	rows := newTable()
	tools := allTools()
	for round := range o.n {
		for _, i := range rand.Perm(len(tools)) {
			t := tools[i]
			place := filepath.Join(dir, "work")
			if err := os.Mkdir(place, 0o700); err != nil {
				return err
			}
			measured, err := t.measure(ctx, in, place)
			if err := errors.Join(err, os.RemoveAll(place), os.RemoveAll(in.stored)); err != nil {
				return fmt.Errorf("%s: %w", t.name, err)
			}
			rows.add(t.name, in, measured)
		}
		note("round %d of %d", round+1, o.n)
	}
	doc.Rows = rows.rows
	doc.Goals = goals(doc.Rows)
	return doc.Print(stdout, o.json, columns())
}

// measurement is one measurement of one step.
type measurement struct {
	Step    step    `json:"step"`
	Bytes   int64   `json:"bytes"`
	Wall    float64 `json:"wall_s"`
	CPU     float64 `json:"cpu_s"`
	PeakKiB int64   `json:"peak_kib"`
	Stored  int64   `json:"stored"`
	Limit   float64 `json:"limit_s"` // processor time of its parts, measured separately; 0 if unknown
}

// table collects measurements in rows.
type table struct {
	rows []row
	at   map[[2]string]int
}

func newTable() *table { return &table{at: map[[2]string]int{}} }

func (t *table) add(tool string, in images, all []measurement) {
	for _, m := range all {
		key := [2]string{tool, string(m.Step)}
		i, ok := t.at[key]
		if !ok {
			i = len(t.rows)
			t.at[key] = i
			t.rows = append(t.rows, row{Tool: tool, Step: m.Step, Bytes: m.Bytes, DataBytes: m.Bytes / in.bytes * in.data})
		}
		r := &t.rows[i]
		if m.Step != pruning {
			r.MBPerS = append(r.MBPerS, float64(r.DataBytes)/1e6/m.Wall)
			r.CoreMBPS = append(r.CoreMBPS, float64(r.DataBytes)/1e6/m.CPU)
		}
		r.Seconds = append(r.Seconds, m.Wall)
		r.Processor = append(r.Processor, m.CPU)
		r.PeakMiB = append(r.PeakMiB, float64(m.PeakKiB)/1024)
		r.Stored = m.Stored
		if m.Limit > 0 {
			r.OfLimit = append(r.OfLimit, m.Limit/m.CPU)
		}
	}
}

func find(rows []row, tool string, s step) row {
	for _, r := range rows {
		if r.Tool == tool && r.Step == s {
			return r
		}
	}
	return row{}
}

// dataPerCore returns the rate for pages that are not all zeros, in GB per second of processor
// time.
func dataPerCore(r row) float64 { return float64(r.DataBytes) / 1e9 / r.Processor.Median() }

func goals(rows []row) []result.Goal {
	ours := find(rows, fermataS2, full)
	var all []result.Goal
	for _, peer := range []string{"restic", "borg"} {
		theirs := find(rows, peer, full)
		all = append(all, result.AtLeast("full ingest over "+peer+", wall clock", 10, ours.MBPerS.Median()/theirs.MBPerS.Median()))
	}
	sealed := find(rows, fermataKey, full)
	for _, peer := range []string{"restic", "borg"} {
		all = append(all, result.AtLeast("full ingest, encrypted, over "+peer+", wall clock", 5, sealed.MBPerS.Median()/find(rows, peer, full).MBPerS.Median()))
	}
	best := min(find(rows, "restic", next).Stored, find(rows, "borg", next).Stored)
	back := find(rows, fermataS2, restore)
	return append(all,
		result.AtMost("stored over the better of restic and borg, all generations", 1, float64(find(rows, fermataS2, next).Stored)/float64(best)),
		result.AtLeast("full ingest: its parts alone over what it took", 0.6, ours.OfLimit.Median()),
		result.AtLeast("unchanged generation, GB/s a core of pages that are looked at", 5, dataPerCore(find(rows, fermataS2, unchanged))),
		result.AtLeast("restore, GB/s a core of pages that are not zeros", 1, dataPerCore(back)))
}

func columns() []result.Column[row] {
	sample := func(s func(row) result.Sample) func(row) string {
		return func(r row) string {
			if len(s(r)) == 0 {
				return "-"
			}
			return s(r).String()
		}
	}
	return []result.Column[row]{
		{Name: "TOOL", Cell: func(r row) string { return r.Tool }},
		{Name: "STEP", Cell: func(r row) string { return string(r.Step) }},
		{Name: "MB/s", Cell: sample(func(r row) result.Sample { return r.MBPerS })},
		{Name: "MB/s A CORE", Cell: sample(func(r row) result.Sample { return r.CoreMBPS })},
		{Name: "SECONDS", Cell: sample(func(r row) result.Sample { return r.Seconds })},
		{Name: "PEAK MiB", Cell: sample(func(r row) result.Sample { return r.PeakMiB })},
		{Name: "STORED MB", Cell: func(r row) string { return strconv.FormatInt(r.Stored/1e6, 10) }},
		{Name: "OF LIMIT", Cell: sample(func(r row) result.Sample { return r.OfLimit })},
	}
}
