// Command pause measures how long a guest is paused for one checkpoint, and how long it
// takes until the checkpoint is durable.
//
// It compares these methods in turns, with the same kind of guest under the same load:
//
//   - QEMU's stop-and-copy
//   - QEMU's background-snapshot, also with a newer QEMU if there is one
//   - Fermata's checkpoints, taken in a lab: copied during the pause, live into an empty
//     repository, live after an earlier checkpoint, and live of an idle guest
//
// Each guest that boots is checkpointed many times. All images are written to the same file
// system, by default in memory. They count as durable when they have been synced to it.
//
// All guests have one vCPU and nearly incompressible memory, of which they rewrite 64 MiB at 20 MiB/s.
// Stop-and-copy is stop, migrate to a file without a limit on bandwidth, and cont; the host measures
// its pause. The guest of background-snapshot has anonymous memory, with which that method is fastest.
// Its pause lasts from the event STOP to RESUME, or is QEMU's downtime if one of them is missing. For
// Fermata, the agent reports the pause and its parts. The result also has the longest silence of the
// guest's console, which prints every 5 ms.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/result"
)

const name = "pause"

func main() { os.Exit(result.Main(name, run)) }

const (
	defaultN     = 20
	defaultBoots = 2
	defaultSizes = "512MiB,2GiB,4GiB"
	quickN       = 2
	quickSizes   = "256MiB"

	// newerQEMU is the path to which experiments/qemunewer downloads a newer QEMU.
	newerQEMU = "build/qemu-newer/" + result.QEMU
	noNewer   = "none"
)

// options holds the flags.
type options struct {
	n        int
	boots    int
	sizes    []size
	json     bool
	svg      string
	fermata  string
	newer    string // empty if there is no newer QEMU
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, fmt.Sprintf("take two checkpoints at %s: shows that the experiment works, but measures little", quickSizes))
	fs.IntVar(&o.n, "n", defaultN, "number of checkpoints for each method and size")
	fs.IntVar(&o.boots, "boots", defaultBoots, "number of guests from which each method takes its checkpoints at each size")
	sizes := fs.String("sizes", defaultSizes, "comma-separated `list` of guest memory sizes")
	fs.StringVar(&o.svg, "svg", "", "also write a plot of the result to this `file`")
	fs.StringVar(&o.fermata, "fermata", "", "fermata `binary`; by default, it is built from this tree")
	fs.StringVar(&o.newer, "qemu-newer", "", fmt.Sprintf("newer QEMU `binary` for an additional comparison, or %q; by default %s if it exists", noNewer, newerQEMU))
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", peer.RAMDir, "`directory` for all files; the speed of its file system affects the result")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		given := map[string]bool{}
		fs.Visit(func(f *flag.Flag) { given[f.Name] = true })
		if *quick && !given["n"] {
			o.n = quickN
		}
		if *quick && !given["sizes"] {
			*sizes = quickSizes
		}
		var errs []error
		var err error
		if o.sizes, err = parseSizes(*sizes); err != nil {
			errs = append(errs, err)
		}
		if o.n < 1 {
			errs = append(errs, fmt.Errorf("-n %d: want 1 or more", o.n))
		}
		if o.boots < 1 {
			errs = append(errs, fmt.Errorf("-boots %d: want 1 or more", o.boots))
		}
		return errors.Join(errs...)
	})
	switch o.newer {
	case noNewer:
		o.newer = ""
	case "":
		if _, err := os.Stat(newerQEMU); err == nil {
			o.newer = newerQEMU
		}
	}
	return o, err
}

// missing returns an error that lists the programs and files that the machine lacks.
func (o options) missing() error {
	programs := []string{result.QEMU, labrun.Setpriv}
	if o.fermata == "" {
		programs = append(programs, "go")
	} else {
		programs = append(programs, o.fermata)
	}
	if o.newer != "" {
		programs = append(programs, o.newer)
	}
	kernel, initrd := guests.ImageFiles(o.guestDir)
	return result.Need(programs, kernel, initrd)
}

// room returns an error if the machine has too little memory for the sizes, because a full
// tmpfs would kill guests.
func (o options) room() error {
	var most size
	for _, s := range o.sizes {
		most = max(most, s)
	}
	// Memory for a guest, an image of it, and a copy during its pause.
	need := 3*most + spareMemory
	var fs unix.Statfs_t
	if err := unix.Statfs(peer.RAMDir, &fs); err != nil {
		return fmt.Errorf("read free space of %s: %w", peer.RAMDir, err)
	}
	if free := size(fs.Bavail * uint64(fs.Bsize)); free < need {
		return result.Missing{fmt.Sprintf("%d MiB of free space on %s for a guest of %s (it has %d MiB)", need/mib, peer.RAMDir, most, free/mib)}
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return fmt.Errorf("read memory size: %w", err)
	}
	if total := size(info.Totalram * uint64(info.Unit)); total < need {
		return result.Missing{fmt.Sprintf("%d MiB of memory for a guest of %s (the machine has %d MiB)", need/mib, most, total/mib)}
	}
	return nil
}

// experiment holds what all trials of one run need.
type experiment struct {
	dir     string // directory for all files
	fermata string // path of the fermata binary
	can     abilities
	qemu    emulator // the installed QEMU, which Fermata uses, too
	newer   emulator // a newer QEMU; its program is empty if there is none
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	if err := o.missing(); err != nil {
		return err
	}
	if err := o.room(); err != nil {
		return err
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	x := &experiment{}
	// Keep the name short, because the paths of sockets below it are limited.
	if x.dir, err = os.MkdirTemp(o.scratch, "fermata-pause-"); err != nil {
		return fmt.Errorf("create scratch directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(x.dir)) }()
	all, err := x.prepare(ctx, o, note)
	if err != nil {
		return err
	}
	results, err := repeat(ctx, o.n, o.boots, all, x.subjects(), note)
	if err != nil {
		return err
	}
	doc.Rows = newRows(all, results)
	doc.Goals = goals(all, doc.Rows)
	if o.svg != "" {
		if err := result.Draw(o.svg, panels(all, doc.Rows)...); err != nil {
			return err
		}
	}
	return doc.Print(stdout, o.json, columns())
}

// prepare builds or finds the programs for all trials, and describes the guests.
func (x *experiment) prepare(ctx context.Context, o options, note func(string, ...any)) ([]pair, error) {
	x.fermata = filepath.Join(x.dir, "fermata")
	if o.fermata == "" {
		note("building fermata")
		if err := labrun.Build(ctx, x.fermata); err != nil {
			return nil, err
		}
	} else {
		path, err := filepath.Abs(o.fermata)
		if err != nil {
			return nil, fmt.Errorf("find %s: %w", o.fermata, err)
		}
		x.fermata = path
	}
	var err error
	if x.can, err = ask(ctx, x.fermata); err != nil {
		return nil, err
	}
	switch {
	case !x.can.modes:
		note("this fermata has no --mode, so live checkpoints are not measured")
	case !x.can.full:
		note("this fermata has no --full, so %s is measured once per boot, %d times in all", fermataFirst, min(o.n, o.boots))
	}
	if x.qemu, err = askQEMU(ctx, result.QEMU); err != nil {
		return nil, err
	}
	if o.newer != "" {
		if x.newer, err = askQEMU(ctx, o.newer); err != nil {
			return nil, err
		}
	}
	guestDir, err := filepath.Abs(o.guestDir)
	if err != nil {
		return nil, fmt.Errorf("find %s: %w", o.guestDir, err)
	}
	kernel, initrd := guests.ImageFiles(guestDir)
	var all []pair
	for _, memory := range o.sizes {
		var p pair
		if p.busy, err = newGuest(memory, kernel, initrd, false); err != nil {
			return nil, err
		}
		if p.idle, err = newGuest(memory, kernel, initrd, true); err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

func askQEMU(ctx context.Context, program string) (emulator, error) {
	version, err := result.QEMUVersion(ctx, program)
	return emulator{program: program, version: version}, err
}

// subjects returns the methods to compare. Guests for background-snapshot get anonymous memory,
// with which this method is fastest.
func (x *experiment) subjects() []subject {
	plain := func(name string, e emulator, ram peer.RAM, take takeFunc) subject {
		return subject{name: name, trial: func(ctx context.Context, g guest, n int) ([]taken, error) {
			return x.peerTrial(ctx, name, e, g, ram, n, take)
		}}
	}
	fermata := func(name string, ways []way) subject {
		return subject{name: name, trial: func(ctx context.Context, g guest, n int) ([]taken, error) {
			return x.fermataTrial(ctx, g, n, ways)
		}}
	}
	all := []subject{
		plain(stopAndCopy, x.qemu, peer.SharedRAM, (*peer.Guest).StopAndCopy),
		plain(background, x.qemu, peer.AnonymousRAM, (*peer.Guest).BackgroundSnapshot),
	}
	if x.newer.program != "" {
		all = append(all, plain(backgroundNewer, x.newer, peer.AnonymousRAM, (*peer.Guest).BackgroundSnapshot))
	}
	all = append(all, fermata("fermata", x.can.busyWays()))
	if x.can.modes {
		idle := fermata("fermata-idle", idleWays())
		idle.idle = true
		all = append(all, idle)
	}
	return all
}
