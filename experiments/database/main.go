// Command database takes a Debian guest through checkpoints and restarts while SQLite is under load
// on its root disk.
//
// The guest checks the database against its own memory all the time (see bank in experiments/guests).
// Its base image is in the repository, and its disk is lazy. Each restart moves it to the other of two
// nodes. At the end, e2fsck checks the disk in a last checkpoint. The command fails at the first error.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
)

const (
	name          = "database" // also of the cluster
	memoryMiB     = 256
	commandBudget = 5 * time.Minute // for a command in the guest, which may have to boot first
)

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	checkpoints, restarts int
	json                  bool
	guestDir, scratch     string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "take two checkpoints, and restart once")
	fs.IntVar(&o.checkpoints, "checkpoints", 20, "number of checkpoints under load")
	fs.IntVar(&o.restarts, "restarts", 5, "number of restarts")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() (err error) {
		if *quick {
			o.checkpoints, o.restarts = 2, 1
		}
		if o.restarts < 1 || o.checkpoints < o.restarts {
			return fmt.Errorf("-checkpoints %d -restarts %d: want at least one restart, and a checkpoint for each", o.checkpoints, o.restarts)
		}
		o.guestDir, err = filepath.Abs(o.guestDir)
		return err
	})
	return o, err
}

// row describes one restart.
type row struct {
	Node        string `json:"node"`
	Checkpoints int    `json:"checkpoints"`      // taken so far
	Lazy        int    `json:"lazy_checkpoints"` // those of them for which the node had only a part of the disk
	Transfers   int    `json:"transfers"`        // that the guest has checked after the restart
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "mke2fs", "e2fsck")
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	note("building the Debian image, unless it exists")
	image, err := guests.DebianImage(ctx, o.guestDir)
	if err != nil {
		return err
	}
	lab, err := labrun.NewScratchOf(ctx, o.scratch, name, 2, func(l *labrun.Lab) {
		l.Args = append(l.Args, "--lazy-rate", "2") // so slow that checkpoints find the disk incomplete
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	t := trial{lab}
	if err := t.boot(ctx, o.guestDir, image); err != nil {
		return err
	}
	lazy := 0
	for restart, taken := 1, 0; restart <= o.restarts; restart++ {
		for ; taken < o.checkpoints*restart/o.restarts; taken++ {
			if _, err := t.step(ctx, 1, "checkpoint", name, "--mode", "live"); err != nil {
				return err
			}
			if missing, err := t.missingBytes(ctx); err != nil {
				return err
			} else if missing > 0 {
				lazy++
			}
		}
		r := row{Node: fmt.Sprintf("n%d", 1+restart%2), Checkpoints: taken, Lazy: lazy}
		if err := t.Command(ctx, io.Discard, nil, "cluster", "stop", name); err != nil {
			return err
		}
		// The first check may have begun before the cut.
		if r.Transfers, err = t.step(ctx, 2, "restart", name, "--lazy-disks", "--on", guests.Name(1)+"="+r.Node); err != nil {
			return err
		}
		note("restart %d of %d: %d transfers are correct", restart, o.restarts, r.Transfers)
		doc.Rows = append(doc.Rows, r)
	}
	if lazy == 0 {
		return errors.New("no checkpoint was taken while the disk was lazy")
	}
	if err := t.checkFileSystem(ctx); err != nil {
		return err
	}
	note("the file system is clean")
	return doc.Print(stdout, o.json, []result.Column[row]{
		{Name: "CHECKPOINTS", Cell: func(r row) string { return strconv.Itoa(r.Checkpoints) }},
		{Name: "OF A LAZY DISK", Cell: func(r row) string { return strconv.Itoa(r.Lazy) }},
		{Name: "RESTARTED ON", Cell: func(r row) string { return r.Node }},
		{Name: "CORRECT TRANSFERS", Cell: func(r row) string { return strconv.Itoa(r.Transfers) }},
	})
}

// trial is the lab with the guest.
type trial struct{ *labrun.Scratch }

func (t trial) boot(ctx context.Context, guestDir, image string) error {
	if err := t.Command(ctx, io.Discard, nil, "image", "add", "debian", image); err != nil {
		return err
	}
	spec := labrun.DiskSpec(name, guestDir, memoryMiB, guests.DiskGuest{Root: "/dev/vda"}, "name: root, image: debian")
	if err := t.Bring(ctx, name, spec, "--lazy-disks", "--on", guests.Name(1)+"=n1"); err != nil {
		return err
	}
	return t.inGuest(ctx, "bank /srv/bank.db >/dev/console 2>&1 &")
}

func (t trial) inGuest(ctx context.Context, command string) error {
	ctx, cancel := context.WithTimeout(ctx, commandBudget)
	defer cancel()
	g, err := t.DiskGuest(ctx, name)
	if err != nil {
		return err
	}
	_, err = g.Run(ctx, command)
	_, found := g.Lines("BANK")
	return errors.Join(err, found, g.Close())
}

// step runs a fermata command, and waits until the guest has checked its database so many more times.
// It returns the number of transfers in the database.
func (t trial) step(ctx context.Context, checks int, args ...string) (transfers int, err error) {
	if err := t.Command(ctx, io.Discard, nil, args...); err != nil {
		return 0, err
	}
	g, err := t.DiskGuest(ctx, name)
	if err != nil {
		return 0, err
	}
	defer g.Close()
	if err := g.AwaitLines(ctx, "BANK", checks); err != nil {
		return 0, err
	}
	lines, err := g.Lines("BANK")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(lines[len(lines)-1].Pairs["n"])
}

// missingBytes returns how much of the disk the node has not copied yet.
func (t trial) missingBytes(ctx context.Context) (uint64, error) {
	c, err := t.Cluster(ctx, name)
	if err != nil {
		return 0, err
	}
	return c.GetGuests()[0].GetDiskMissingBytes(), nil
}

func (t trial) checkFileSystem(ctx context.Context) error {
	if err := t.inGuest(ctx, "kill $! && wait $! && mount -o remount,ro /"); err != nil {
		return err
	}
	last, err := t.Checkpoint(ctx, &api.CheckpointRequest{Cluster: name})
	if err != nil {
		return err
	}
	file := filepath.Join(t.Dir, "root.raw")
	if err := t.Command(ctx, io.Discard, nil, "checkpoints", "disk", "export", last.GetId(), guests.Name(1), "root", file, "-f", "raw"); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "e2fsck", "-f", "-n", file).CombinedOutput(); err != nil {
		return fmt.Errorf("check the root file system: %w: %s", err, out)
	}
	return nil
}
