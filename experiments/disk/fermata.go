package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
)

// withFermata measures a cell in a new lab.
func (x *experiment) withFermata(ctx context.Context, c cell) (err error) {
	lab, err := labrun.NewScratchOf(ctx, x.scratch, name, 1, func(l *labrun.Lab) {
		l.Fermata = x.binary()
		if c.Arm == armStop {
			l.Args = append(l.Args, "--node-capture", strconv.Itoa(c.WrittenMiB+1024)) // room for all copies
		}
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	var disks []string
	for _, disk := range c.diskNames() {
		disks = append(disks, fmt.Sprintf("name: %s, size: %dMiB", disk, c.diskMiB()))
	}
	spec := labrun.DiskSpec(name, x.guestDir, guests.MinMemoryMiB, guests.DiskGuest{}, disks...)
	if err := lab.Bring(ctx, name, spec+"policies:\n  pause_budget: 2m\n"); err != nil {
		return err
	}
	g, err := lab.DiskGuest(ctx, name)
	if err != nil {
		return err
	}
	defer g.Close()
	return x.measure(ctx, c, g, func(ctx context.Context, r *row) error { return checkpoint(ctx, lab.Lab, r) })
}

func checkpoint(ctx context.Context, lab *labrun.Lab, r *row) error {
	var taken struct {
		Stored  uint64  `json:"stored_bytes"`
		Durable float64 `json:"durable_ms"`
		Guests  [1]struct {
			Pause  float64 `json:"pause_ms"`
			Read   uint64  `json:"disk_read_bytes"`
			Phases struct {
				Disks float64 `json:"disks"`
			} `json:"phases_us"`
		} `json:"guests"`
	}
	args := []string{"checkpoint", name, "--mode", r.Arm, "-o", "json"}
	if r.Arm == armLive && r.Checkpoint != next && r.Checkpoint != scattered { // a copy always reads everything
		args = append(args, "--full")
	}
	if err := lab.Command(ctx, io.Discard, &taken, args...); err != nil {
		return err
	}
	g := taken.Guests[0]
	r.PauseMS = append(r.PauseMS, g.Pause)
	r.DisksMS = append(r.DisksMS, g.Phases.Disks/1e3)
	r.ReadMiB = append(r.ReadMiB, float64(g.Read)/mib)
	r.StoredMiB = append(r.StoredMiB, float64(taken.Stored)/mib)
	r.DurableS = append(r.DurableS, taken.Durable/1e3)
	return nil
}
