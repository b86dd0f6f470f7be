package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/wait"
)

const (
	mib         = 1 << 20
	trialBudget = 30 * time.Minute
)

// takeFunc takes the checkpoint that r describes, and adds its measurements to r.
type takeFunc func(ctx context.Context, r *row) error

// trial measures a cell.
func (x *experiment) trial(ctx context.Context, c cell) error {
	ctx, cancel := context.WithTimeout(ctx, trialBudget)
	defer cancel()
	if c.Arm == armLive || c.Arm == armStop {
		return x.withFermata(ctx, c)
	}
	return x.withQEMU(ctx, c)
}

// measure lets a new guest write, and takes all its checkpoints.
func (x *experiment) measure(ctx context.Context, c cell, g labrun.DiskGuest, take takeFunc) error {
	if x.loaded > 0 {
		return x.repeatLoaded(ctx, x.rows.row(c, loaded), g, take)
	}
	after := func(command, checkpoint string) error {
		if _, err := g.Run(ctx, command); err != nil {
			return err
		}
		return take(ctx, x.rows.row(c, checkpoint))
	}
	repeats := 1
	if err := after(c.fill(), first); err != nil {
		return err
	}
	if c.Arm == armLive {
		repeats = x.repeats
	}
	for range repeats {
		if err := after(c.rewrite(), next); err != nil {
			return err
		}
	}
	if c.WrittenMiB == 0 || c.Disks != x.disks[0] {
		return nil
	}
	if c.Arm == armLive { // for the peers, both would be the same as next
		if err := after(fmt.Sprint("churn scatter /dev/vda ", nextMiB), scattered); err != nil {
			return err
		}
		if err := take(ctx, x.rows.row(c, warm)); err != nil {
			return err
		}
	}
	if err := x.measureLoaded(ctx, x.rows.row(c, loaded), g, take); err != nil {
		return err
	}
	// Store what the load has written, so that cold has no more to store than warm.
	if c.Arm == armLive || c.Arm == armStop {
		if err := take(ctx, &row{cell: c, Checkpoint: next}); err != nil {
			return err
		}
	}
	for _, disk := range c.diskNames() {
		if err := evict(g.Overlay(disk)); err != nil {
			return err
		}
	}
	return take(ctx, x.rows.row(c, cold))
}

// fill returns the command with which the guest writes new data to all its disks.
func (c cell) fill() string {
	command := "true"
	for _, disk := range c.diskNames() {
		command += fmt.Sprintf(" && churn fill /dev/%s %d", disk, c.WrittenMiB/c.Disks)
	}
	return command
}

// rewrite returns the command with which the guest writes nextMiB to its last disk.
func (c cell) rewrite() string {
	if c.Disks == 0 {
		return "true"
	}
	return fmt.Sprintf("churn fill /dev/%s %d", c.diskNames()[c.Disks-1], nextMiB)
}

// period returns for how long the guest's requests are measured outside a checkpoint.
func (o options) period() time.Duration {
	if o.quick {
		return time.Second / 20
	}
	return time.Second
}

// repeatLoaded calls measureLoaded as often as the options say, and at least once.
func (x *experiment) repeatLoaded(ctx context.Context, r *row, g labrun.DiskGuest, take takeFunc) error {
	for range max(x.loaded, 1) {
		if err := x.measureLoaded(ctx, r, g, take); err != nil {
			return err
		}
	}
	return nil
}

// measureLoaded fills the disks, and measures the guest's requests before, during and after a checkpoint.
func (x *experiment) measureLoaded(ctx context.Context, r *row, g labrun.DiskGuest, take takeFunc) error {
	// The data is new, so all arms have to store it. Its write-back must not slow down the first period.
	if _, err := g.Run(ctx, r.fill()+" && dd if=/dev/null of=/dev/vda conv=notrunc,fsync"); err != nil {
		return err
	}
	rest := func() error { return wait.For(ctx, x.period()) }
	if err := new(load).measure(ctx, g, r.diskMiB(), rest); err != nil { // warms up the emulator
		return err
	}
	if err := r.Before.measure(ctx, g, r.diskMiB(), rest); err != nil {
		return err
	}
	if err := r.During.measure(ctx, g, r.diskMiB(), func() error { return take(ctx, r) }); err != nil {
		return err
	}
	return r.After.measure(ctx, g, r.diskMiB(), rest)
}

// measure lets the guest read and write its first disk for as long as meanwhile runs.
func (l *load) measure(ctx context.Context, g labrun.DiskGuest, diskMiB int, meanwhile func() error) error {
	// The previous load may still have the pipe open. If it ended now, read would find the end of the file.
	start := fmt.Sprintf("wait; [ -p /run/churn ] || mkfifo /run/churn; churn mix /dev/vda %d >/run/churn & exec 3</run/churn; read -r _ <&3", diskMiB)
	if _, err := g.Run(ctx, start); err != nil {
		return err
	}
	begun := time.Now()
	if err := meanwhile(); err != nil {
		return err
	}
	said, err := g.Run(ctx, "kill $! && read -r said <&3 && echo $said")
	if err != nil {
		return err
	}
	took := time.Since(begun)
	line, _ := guests.Parse(said)
	churn, ok := line.Body.(guests.Churn)
	if !ok {
		return fmt.Errorf("the guest's load has printed %q, want its result", said)
	}
	l.MiBPerS = append(l.MiBPerS, float64(churn.Bytes)/mib/took.Seconds())
	l.P99MS = append(l.P99MS, float64(churn.P99)*1e3)
	return nil
}

// evict removes a file from the page cache.
func evict(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
}
