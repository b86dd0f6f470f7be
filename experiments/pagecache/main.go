// Command pagecache measures what a checkpoint costs if the guest's memory is mostly page cache. It
// repeats the measurement of Park, Egger and Lee (VEE 2011) with a Debian guest.
//
// Each subject boots its own guest and runs the same workloads in it, one after the other. After
// each workload, the subjects take turns at full checkpoints, with nothing stored before. They write
// to the local disk, and to a file system on it whose writes are as slow as the paper's disk.
//
// The guest keeps its page cache from one workload to the next. QEMU's methods save only memory.
// Fermata also stores the overlay and the boot files, and either the hashes of the base image or,
// without references, its pages. The time to hash the base image is not included, because the agent
// does that when the guest starts. Restarts find all files in the host's page cache.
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
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/vmm/undo"
)

const name = "pagecache"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n         int
	memoryMiB int
	rateMB    int
	workloads []workload
	json      bool
	guestDir  string
	scratch   string
}

// workload is a command for the guest's shell.
type workload struct{ name, command string }

// workloads copy the directory tree, make the programs, and write a database of dbMiB.
func workloads(tree, programs string, dbMiB int) []workload {
	return []workload{
		{"boot", "true"},
		{"copy", "cp -a " + tree + " /srv/copy"},
		{"compile", "make -s -C /usr/src/examples " + programs},
		{"database", fmt.Sprintf(`sqlite3 -bail /srv/db 'CREATE TABLE t AS SELECT value AS id, hex(randomblob(490)) AS memo FROM generate_series(1, %d);`+
			` CREATE INDEX by_id ON t (id); UPDATE t SET memo = lower(memo) WHERE id %% 50 = 0; SELECT max(memo) FROM t'`, dbMiB<<10)},
	}
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "copy a small tree in a small guest: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of checkpoints for each row")
	fs.IntVar(&o.memoryMiB, "memory", 1024, "`MiB` of the guest's memory")
	fs.IntVar(&o.rateMB, "rate", 100, "`MB` that the slow storage writes in a second")
	chosen := fs.String("workloads", "copy", "`list` of workloads: boot, copy, compile, database")
	tree := fs.String("tree", "/usr", "`directory` that the guest copies")
	programs := fs.String("programs", "zpipe minigzip", "`targets` that the guest compiles; all: eight programs")
	dbMiB := fs.Int("database", 64, "`MiB` that the guest writes to its database")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files, on a disk")
	o.json, err = result.ParseFlags(fs, args, func() error {
		all := workloads(*tree, *programs, *dbMiB)
		for name := range strings.SplitSeq(*chosen, ",") {
			i := slices.IndexFunc(all, func(w workload) bool { return w.name == name })
			if i < 0 || slices.Contains(o.workloads, all[i]) {
				return fmt.Errorf("-workloads %s: want some of boot, copy, compile and database, each once", *chosen)
			}
			o.workloads = append(o.workloads, all[i])
		}
		if o.rateMB < 1 {
			return fmt.Errorf("-rate %d: want 1 or more", o.rateMB)
		}
		if *quick {
			o.n, o.memoryMiB, o.workloads = 1, 256, workloads("/usr/bin", "", 0)[1:2]
		}
		if o.n < 1 || o.memoryMiB < 256 || o.memoryMiB > 4096 || *dbMiB < 1 {
			return fmt.Errorf("-n %d -database %d -memory %d: want 1 or more, and 256 to 4096 MiB of memory", o.n, *dbMiB, o.memoryMiB)
		}
		return nil
	})
	return o, err
}

// Names of the methods in the result.
const (
	stopAndCopy  = "stop-and-copy"
	background   = "background-snapshot"
	noReferences = "fermata-no-references"
	references   = "fermata"
)

// Names of the storages in the result.
const (
	local = "local"
	slow  = "slow"
)

// arm is a method and the storage to which it writes.
type arm struct {
	Method  string `json:"method"`
	Storage string `json:"storage"`
}

var arms = []arm{
	{stopAndCopy, local}, {background, local}, {noReferences, local}, {references, local},
	{stopAndCopy, slow}, {references, slow},
}

// row holds the measurements of one arm after one workload.
type row struct {
	Workload string `json:"workload"`
	arm
	CacheMiB float64 `json:"cache_mib"` // the guest's page cache

	StoredMiB result.Sample `json:"stored_mib"` // QEMU stores only memory; Fermata also stores the overlay
	DurableS  result.Sample `json:"durable_s"`

	// Only for Fermata:
	OverlayMiB      result.Sample `json:"overlay_mib,omitempty"`
	MemoryOnDiskMiB result.Sample `json:"memory_on_disk_mib,omitempty"`
	RestartS        result.Sample `json:"restart_s,omitempty"`
}

// experiment has the files that all subjects use, and their results.
type experiment struct {
	options
	steps undo.Stack // ends the subjects, and removes their files
	dir   string
	base  string // the Debian image
	rows  []row
	note  func(format string, args ...any)
}

func (x *experiment) row(w workload, a arm) *row {
	return &x.rows[slices.IndexFunc(x.rows, func(r row) bool { return r.Workload == w.name && r.arm == a })]
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	x := &experiment{note: result.Notes(stderr)}
	if x.options, err = parseOptions(args, stderr); err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, x.guestDir, "qemu-img")
	if err != nil {
		return err
	}
	if x.guestDir, err = filepath.Abs(x.guestDir); err != nil {
		return err
	}
	if x.base, err = guests.DebianImage(ctx, x.guestDir); err != nil {
		return err
	}
	if x.dir, err = os.MkdirTemp(x.scratch, "fermata-pagecache-files-"); err != nil {
		return err
	}
	x.steps.Add(func(context.Context) error { return os.RemoveAll(x.dir) })
	defer func() { err = errors.Join(err, x.steps.Run(ctx, time.Minute)) }()
	for _, w := range x.workloads {
		for _, a := range arms {
			x.rows = append(x.rows, row{Workload: w.name, arm: a})
		}
	}
	if err := x.measure(ctx); err != nil {
		return err
	}
	doc.Rows, doc.Goals = x.rows, x.goals()
	return doc.Print(stdout, x.json, columns())
}

// goals on slow storage are the savings of Park, Egger and Lee. They apply where the page cache is
// more than half of what stop-and-copy stores.
func (x *experiment) goals() (goals []result.Goal) {
	for _, w := range x.workloads {
		atMost := func(what string, limit float64, ours, theirs result.Sample) {
			goals = append(goals, result.AtMost(w.name+": "+what, limit, ours.Median()/theirs.Median()))
		}
		ours, qemu := x.row(w, arm{references, local}), x.row(w, arm{stopAndCopy, local})
		if 2*qemu.CacheMiB > qemu.StoredMiB.Median() {
			atMost("bytes, over those of stop-and-copy", 0.19, ours.StoredMiB, qemu.StoredMiB)
			atMost("time on slow storage, over that of stop-and-copy", 0.26,
				x.row(w, arm{references, slow}).DurableS, x.row(w, arm{stopAndCopy, slow}).DurableS)
			atMost("time on the local disk, over that of stop-and-copy", 0.7, ours.DurableS, qemu.DurableS)
		}
		atMost("restart, over that without references", 1, ours.RestartS, x.row(w, arm{noReferences, local}).RestartS)
	}
	return goals
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "AFTER", Cell: func(r row) string { return r.Workload }},
		{Name: "METHOD", Cell: func(r row) string { return r.Method }},
		{Name: "STORAGE", Cell: func(r row) string { return r.Storage }},
		{Name: "CACHE MiB", Cell: func(r row) string { return fmt.Sprintf("%.0f", r.CacheMiB) }},
		{Name: "STORED MiB", Cell: func(r row) string { return r.StoredMiB.String() }},
		{Name: "DURABLE s", Cell: func(r row) string { return r.DurableS.String() }},
		{Name: "OVERLAY MiB", Cell: func(r row) string { return r.OverlayMiB.String() }},
		{Name: "MEMORY ON DISK MiB", Cell: func(r row) string { return r.MemoryOnDiskMiB.String() }},
		{Name: "RESTART s", Cell: func(r row) string { return r.RestartS.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.StoredMiB)) }},
	}
}
