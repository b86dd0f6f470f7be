package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/result"
	"fermata/protocol/wait"
	"fermata/vmm/qemu"
)

const (
	// lineBudget bounds the time until a guest reports, which includes its boot and the filling of its memory.
	lineBudget = 5 * time.Minute
	branchName = "twig"
)

// rig has the same guest twice: as a checkpoint in a lab with one node, and as the image of a plain QEMU.
type rig struct {
	lab        *labrun.Scratch
	checkpoint string
	peer       peer.Config
	image      string
}

func measure(ctx context.Context, o options, mib int, note func(string, ...any)) (r row, err error) {
	x := &rig{}
	if x.lab, err = labrun.NewScratch(ctx, o.scratch, name, 1); err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, x.lab.End()) }()
	note("%d MiB: filling the memory of the guests", mib)
	if err := x.prepare(ctx, o.guestDir, mib); err != nil {
		return r, err
	}
	r.MemoryMiB = mib
	for i := range o.n {
		note("%d MiB: round %d of %d", mib, i+1, o.n)
		if err := x.round(ctx, &r); err != nil {
			return r, err
		}
	}
	return r, nil
}

func (x *rig) prepare(ctx context.Context, guestDir string, mib int) error {
	app := guests.Cluster{Count: 1, Work: guests.RunDirty, Tick: time.Minute, Writer: guests.Writer{
		MiB: 16, Rate: 20, BallastMiB: (mib - leastMiB + 16) * 95 / 100, Every: 10 * time.Millisecond,
	}}
	spec, err := labrun.Spec(name, guestDir, mib, app)
	if err != nil {
		return err
	}
	if err := x.lab.Bring(ctx, name, spec); err != nil {
		return err
	}
	x.image = filepath.Join(x.lab.Dir, "peer", "image")
	x.peer = peer.Config{
		Program: result.QEMU, Dir: x.lab.Dir, MemoryMiB: mib, RAM: peer.SharedRAM, Cmdline: app.Cmdline(1),
	}
	x.peer.Kernel, x.peer.Initrd = guests.ImageFiles(guestDir)
	err = withPeer(ctx, x.peer, func(p *peer.Guest) error {
		if err := awaitLine(ctx, p.Console); err != nil {
			return err
		}
		_, err := p.StopAndCopy(ctx, x.image)
		return err
	})
	if err != nil {
		return err
	}
	if err := awaitLine(ctx, x.console(name)); err != nil {
		return err
	}
	var taken struct{ ID string }
	if err := x.lab.Command(ctx, io.Discard, &taken, "checkpoint", name, "-o", "json"); err != nil {
		return err
	}
	x.checkpoint = taken.ID
	return x.fermata(ctx, "cluster", "stop", name)
}

// round adds one measurement to each arm. Only one guest runs at a time.
func (x *rig) round(ctx context.Context, r *row) error {
	do := func(args ...string) func() error { return func() error { return x.fermata(ctx, args...) } }
	back := func(cluster string, args ...string) func() error {
		return func() error {
			if err := x.fermata(ctx, args...); err != nil {
				return err
			}
			return awaitLine(ctx, x.console(cluster))
		}
	}
	for _, step := range []func() error{
		func() error { return x.peers(ctx, r) },
		timed(&r.RestartMS, back(name, "restart", name, "--from", x.checkpoint)),
		timed(&r.NextMS, do("checkpoint", name)),
		timed(&r.RollbackMS, back(name, "rollback", name, "--from", x.checkpoint)),
		timed(&r.FullMS, do("checkpoint", name, "--full")),
		do("cluster", "stop", name),
		timed(&r.BranchMS, back(branchName, "branch", x.checkpoint, "--as", branchName)),
		do("cluster", "stop", branchName),
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// peers adds one measurement to each arm without Fermata.
func (x *rig) peers(ctx context.Context, r *row) error {
	cfg, begun := x.peer, time.Now()
	cfg.Devices = []string{"-S", "-incoming", "defer"}
	err := withPeer(ctx, cfg, func(*peer.Guest) error {
		add(&r.BareMS, begun)
		return nil
	})
	if err != nil {
		return err
	}
	cfg.Devices, begun = []string{"-incoming", "exec:cat '" + x.image + "'"}, time.Now()
	err = withPeer(ctx, cfg, func(p *peer.Guest) error {
		if err := p.ContinueLoaded(ctx); err != nil {
			return err
		}
		err := awaitLine(ctx, p.Console)
		add(&r.IncomingMS, begun)
		return err
	})
	if err != nil {
		return err
	}
	copied := x.image + ".copy"
	if err := timed(&r.CopyMS, exec.CommandContext(ctx, "cp", "--reflink=never", x.image, copied).Run)(); err != nil {
		return fmt.Errorf("copy the image: %w", err)
	}
	return os.Remove(copied)
}

// withPeer calls use with a QEMU that has a new directory below that of cfg.
func withPeer(ctx context.Context, cfg peer.Config, use func(*peer.Guest) error) (err error) {
	if cfg.Dir, err = os.MkdirTemp(cfg.Dir, "qemu"); err != nil {
		return err
	}
	p, err := peer.Start(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(use(p), p.End())
}

func add(s *result.Sample, begun time.Time) { *s = append(*s, result.Milliseconds(time.Since(begun))) }

// timed returns a function that calls f, and adds its time to s.
func timed(s *result.Sample, f func() error) func() error {
	return func() error {
		defer add(s, time.Now())
		return f()
	}
}

func (x *rig) fermata(ctx context.Context, args ...string) error {
	return x.lab.Command(ctx, io.Discard, nil, args...)
}

// console returns the path of the guest's console, which is empty at the beginning of each incarnation.
func (x *rig) console(cluster string) string {
	return qemu.OutputPaths(filepath.Join(x.lab.Dir, "nodes", "n1", "state", "guests", cluster+"."+guests.Name(1)))[0]
}

// awaitLine returns when a guest has reported that its memory is intact.
func awaitLine(ctx context.Context, console string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, lineBudget, fmt.Errorf("%s has no report after %s", console, lineBudget))
	defer cancel()
	return wait.Until(ctx, 2*time.Millisecond, func() (bool, error) {
		report, err := labrun.Load(console)
		return report != nil, err
	})
}
