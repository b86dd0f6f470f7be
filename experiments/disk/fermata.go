package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
)

// withFermata measures a cell in a new lab.
func (x *experiment) withFermata(ctx context.Context, c cell) (err error) {
	var flags []string
	if c.Arm == armStop {
		flags = []string{"--node-capture", strconv.Itoa(c.WrittenMiB + 1024)} // room for all copies
	}
	lab, err := x.newLab(ctx, flags...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	g, err := x.boot(ctx, lab, c)
	if err != nil {
		return err
	}
	defer g.Close()
	return x.measure(ctx, c, g, func(ctx context.Context, r *row) error { return checkpoint(ctx, lab.Lab, r) })
}

// byTurns boots the guests of all live cells in one lab, and checkpoints them in rounds, each in a random
// order. If the speed of the machine changes, that affects all cells alike.
func (x *experiment) byTurns(ctx context.Context, note func(string, ...any)) (err error) {
	lab, err := x.newLab(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	cells, booted := x.cells(), map[cell]labrun.DiskGuest{}
	for _, c := range cells {
		g, err := x.boot(ctx, lab, c)
		if err != nil {
			return err
		}
		defer g.Close()
		if _, err := g.Run(ctx, c.fill()); err != nil {
			return err
		}
		if err := checkpoint(ctx, lab.Lab, &row{cell: c, Checkpoint: first}); err != nil {
			return err
		}
		booted[c] = g
		x.rows.row(c, next) // keeps the rows in order
		note("ready: %s", c.text())
	}
	for round := range x.turns {
		for _, i := range rand.Perm(len(cells)) {
			c := cells[i]
			if _, err := booted[c].Run(ctx, c.rewrite()); err != nil {
				return err
			}
			if err := checkpoint(ctx, lab.Lab, x.rows.row(c, next)); err != nil {
				return err
			}
		}
		note("round %d of %d", round+1, x.turns)
	}
	return nil
}

func (x *experiment) newLab(ctx context.Context, flags ...string) (*labrun.Scratch, error) {
	return labrun.NewScratchOf(ctx, x.scratch, name, 1, func(l *labrun.Lab) {
		l.Fermata, l.Args = x.binary(), append(l.Args, flags...)
	})
}

// boot starts the guest of a cell as a cluster of its own.
func (x *experiment) boot(ctx context.Context, lab *labrun.Scratch, c cell) (labrun.DiskGuest, error) {
	var disks []string
	for _, disk := range c.diskNames() {
		disks = append(disks, fmt.Sprintf("name: %s, size: %dMiB", disk, c.diskMiB()))
	}
	spec := labrun.DiskSpec(c.cluster(), x.guestDir, guests.MinMemoryMiB, guests.DiskGuest{}, disks...)
	if err := lab.Bring(ctx, c.cluster(), spec+"policies:\n  pause_budget: 2m\n"); err != nil {
		return labrun.DiskGuest{}, err
	}
	return lab.DiskGuest(ctx, c.cluster())
}

func checkpoint(ctx context.Context, lab *labrun.Lab, r *row) error {
	req := &api.CheckpointRequest{Cluster: r.cluster(), Mode: api.CaptureMode_CAPTURE_MODE_STOP}
	if r.Arm == armLive { // a copy always reads everything
		req.Mode, req.Full = api.CaptureMode_CAPTURE_MODE_LIVE, r.Checkpoint != next && r.Checkpoint != scattered
	}
	taken, err := lab.Checkpoint(ctx, req)
	if err != nil {
		return err
	}
	g := taken.GetGuests()[0]
	r.PauseMS = append(r.PauseMS, labrun.MS(g.GetPauseUs()))
	r.DisksMS = append(r.DisksMS, labrun.MS(g.GetDisksUs()))
	r.ReadMiB = append(r.ReadMiB, float64(g.GetDiskReadBytes())/mib)
	r.StoredMiB = append(r.StoredMiB, float64(taken.GetStoredBytes())/mib)
	r.DurableS = append(r.DurableS, labrun.MS(taken.GetDurableUs())/1e3)
	return nil
}
