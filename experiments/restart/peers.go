package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/peer"
	"fermata/experiments/result"
)

// The arms without Fermata.
const (
	armBare     = "bare QEMU, memory in place"
	armCopy     = "plain copy"
	armIncoming = "-incoming"
	armLoadVM   = "-loadvm"
	armMapped   = "mapped-ram"
)

// peers is a guest as the images of plain QEMUs.
type peers struct {
	cfg   peer.Config
	newer string // QEMU with mapped-ram, or empty
	dir   string // of the images
	ram   string // file with the memory that belongs to devices
}

func (p peers) stream() string  { return filepath.Join(p.dir, "stream", "image") }
func (p peers) devices() string { return filepath.Join(p.dir, "devices", "image") }
func (p peers) mapped() string  { return filepath.Join(p.dir, "mapped") }
func (p peers) drive() []string {
	return []string{"-drive", "if=none,format=qcow2,file=" + filepath.Join(p.dir, "state.qcow2")}
}
func (p peers) incoming() []string { return []string{"-incoming", "exec:cat '" + p.stream() + "'"} }

func newPeers(x rig, dir string, mib int, app guests.Cluster, newer string) peers {
	cfg := peer.Config{Program: result.QEMU, Dir: x.Dir, MemoryMiB: mib, RAM: peer.SharedRAM, Cmdline: app.Cmdline(1)}
	cfg.Kernel, cfg.Initrd = guests.ImageFiles(x.guestDir)
	return peers{cfg, newer, dir, filepath.Join(peer.RAMDir, filepath.Base(filepath.Dir(x.Dir))+"-peer")}
}

// prepare boots the guest and stores its images. If all is false, that is only the one for -incoming.
func (p peers) prepare(ctx context.Context, all bool) error {
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return err
	}
	create := exec.CommandContext(ctx, "qemu-img", "create", "-f", "qcow2", filepath.Join(p.dir, "state.qcow2"), "1M")
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	err := p.with(ctx, result.QEMU, p.drive(), func(g *peer.Guest) error {
		if err := awaitLine(ctx, g.Console); err != nil {
			return err
		}
		if _, err := g.StopAndCopy(ctx, p.stream()); err != nil || !all {
			return err
		}
		return g.SaveVM(ctx)
	})
	if err != nil || !all {
		return err
	}
	err = p.over(peer.SharedRAM).with(ctx, result.QEMU, p.incoming(), func(g *peer.Guest) error {
		if err := g.ContinueLoaded(ctx); err != nil {
			return err
		}
		return g.SaveDevices(ctx, p.devices())
	})
	if err != nil || p.newer == "" {
		return err
	}
	return p.with(ctx, p.newer, p.incoming(), func(g *peer.Guest) error {
		if err := g.ContinueLoaded(ctx); err != nil {
			return err
		}
		return g.SaveMapped(ctx, p.mapped())
	})
}

// over returns peers whose QEMU maps the file ram.
func (p peers) over(mapping peer.RAM) peers {
	p.cfg.RAM, p.cfg.RAMFile = mapping, p.ram
	return p
}

// with calls use with a new QEMU.
func (p peers) with(ctx context.Context, program string, args []string, use func(*peer.Guest) error) (err error) {
	cfg := p.cfg
	cfg.Program, cfg.Devices = program, args
	if cfg.Dir, err = os.MkdirTemp(cfg.Dir, "qemu"); err != nil {
		return err
	}
	g, err := peer.Start(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(use(g), g.End())
}

// restore measures the time until a new QEMU has loaded the guest, and that has reported.
func (p peers) restore(
	s series, arm, program string, args []string, load func(context.Context, *peer.Guest) error,
) step {
	return func(ctx context.Context) error {
		begun := time.Now()
		return p.with(ctx, program, args, func(g *peer.Guest) error {
			defer s.since(arm, begun)
			if err := load(ctx, g); err != nil {
				return err
			}
			return awaitLine(ctx, g.Console)
		})
	}
}

// bare is the floor of a restart: a QEMU starts on memory that is complete already, and loads only the devices.
func (p peers) bare(s series) step {
	return p.over(peer.AnonymousRAM).restore(s, armBare, result.QEMU, []string{"-incoming", "defer"},
		func(ctx context.Context, g *peer.Guest) error { return g.LoadDevices(ctx, p.devices()) })
}

func (p peers) byIncoming(s series) step {
	return p.restore(s, armIncoming, result.QEMU, p.incoming(), func(ctx context.Context, g *peer.Guest) error {
		return g.ContinueLoaded(ctx)
	})
}

// all returns one measurement of each peer that loads the guest, and of the copy.
func (p peers) all(s series) []step {
	copied := p.ram + "-copy"
	steps := []step{
		p.byIncoming(s),
		func(ctx context.Context) error {
			begun := time.Now()
			err := exec.CommandContext(ctx, "cp", "--reflink=never", p.stream(), copied).Run()
			s.since(armCopy, begun)
			return errors.Join(err, os.Remove(copied))
		},
		p.restore(s, armLoadVM, result.QEMU, append(p.drive(), "-loadvm", peer.SnapshotTag),
			func(context.Context, *peer.Guest) error { return nil }),
	}
	if p.newer == "" {
		return steps
	}
	return append(steps, p.restore(s, armMapped, p.newer, []string{"-incoming", "defer"},
		func(ctx context.Context, g *peer.Guest) error { return g.LoadMapped(ctx, p.mapped()) }))
}
