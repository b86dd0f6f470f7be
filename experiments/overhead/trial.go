package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/protocol/wait"
)

const (
	mib       = 1 << 20
	pageBytes = 4 << 10

	reportEvery = 50 * time.Millisecond
	bootBudget  = 10 * time.Minute

	clusterName = "overhead"
)

// scale says how large and how patient a trial is.
type scale struct {
	// The guest's memory. It rewrites loadMiB all the time and has filled ballastMiB
	// once. The rest is for its system (see experiments/pause).
	memoryMiB, loadMiB, ballastMiB int

	settle time.Duration // the rest before each run
}

var (
	fullScale  = scale{memoryMiB: 512, loadMiB: 64, ballastMiB: 224, settle: 2 * time.Second}
	quickScale = scale{memoryMiB: 160, loadMiB: 8, settle: 100 * time.Millisecond}
)

// trial is a lab with one guest that rewrites memory.
type trial struct {
	*labrun.Scratch
	scale
	console string
}

func start(ctx context.Context, o options, note func(string, ...any)) (_ *trial, err error) {
	note("building fermata")
	lab, err := labrun.NewScratch(ctx, o.scratch, name, 1)
	if err != nil {
		return nil, err
	}
	t := &trial{Scratch: lab, scale: o.scale}
	defer func() {
		if err != nil {
			err = errors.Join(err, t.End())
		}
	}()
	guestDir, err := filepath.Abs(o.guestDir)
	if err != nil {
		return nil, err
	}
	kernel, initrd := guests.ImageFiles(guestDir)
	app := guests.Cluster{Count: 1, Work: guests.RunDirty, Tick: time.Second,
		Writer: guests.Writer{MiB: t.loadMiB, BallastMiB: t.ballastMiB, Every: reportEvery}}
	if err := app.Validate(); err != nil {
		return nil, fmt.Errorf("describe guest: %w", err)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nguests:\n  - name: %s\n    accel: tcg\n    memory: %dMiB\n", clusterName, guests.Name(1), t.memoryMiB)
	fmt.Fprintf(&b, "    kernel: %s\n    initrd: %s\n    cmdline: %q\n", kernel, initrd, app.Cmdline(1))
	note("booting")
	if err := t.Bring(ctx, clusterName, b.String()); err != nil {
		return nil, err
	}
	t.console = filepath.Join(t.Dir, "nodes", "n1", "state", "guests", clusterName+"."+guests.Name(1), "console.log")
	return t, labrun.Poll(ctx, bootBudget, "the guest's load to start", func() (bool, error) {
		written, err := t.written()
		return written > uint64(t.loadMiB)*mib, err
	})
}

// written returns how many bytes the guest has rewritten, according to its newest report.
func (t *trial) written() (uint64, error) {
	load, err := labrun.Load(t.console)
	if err != nil || load == nil {
		return 0, err
	}
	return load.Written * pageBytes, nil
}

// mark is a report of the guest with the time of its arrival.
type mark struct {
	at    time.Time
	bytes uint64
}

// next waits for the first report of more than beyond bytes, and returns it after the last earlier
// one. Their times are exact to a millisecond or two.
func (t *trial) next(ctx context.Context, beyond uint64) (last, m mark, err error) {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		bytes, err := t.written()
		if err != nil {
			return last, m, err
		}
		now := mark{time.Now(), bytes}
		if bytes > beyond {
			return last, now, nil
		}
		if last.bytes != bytes {
			last = now
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return last, m, context.Cause(ctx)
		}
	}
}

// rate measures for length how many bytes per second the guest rewrites.
func (t *trial) rate(ctx context.Context, length time.Duration) (float64, error) {
	if err := wait.For(ctx, t.settle); err != nil {
		return 0, err
	}
	from, err := t.written()
	if err != nil {
		return 0, err
	}
	begun := time.Now()
	if err := wait.For(ctx, length); err != nil {
		return 0, err
	}
	to, err := t.written()
	if err != nil {
		return 0, err
	}
	if to <= from {
		return 0, errors.New("the guest has rewritten nothing")
	}
	return float64(to-from) / time.Since(begun).Seconds(), nil
}

// run measures how long the guest needs to rewrite work bytes under the arm a. It also returns the
// pauses of the arm's checkpoints in milliseconds.
func (t *trial) run(ctx context.Context, a arm, work uint64, length time.Duration) (took time.Duration, pauses []float64, err error) {
	if err := t.prepare(ctx, a); err != nil {
		return 0, nil, err
	}
	before, err := t.written()
	if err != nil {
		return 0, nil, err
	}
	_, first, err := t.next(ctx, before) // begin at a report that has just arrived
	if err != nil {
		return 0, nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		pauses []float64
		err    error
	}
	done := make(chan outcome, 1)
	go func() {
		var o outcome
		for i := range a.checkpoints {
			// Take each checkpoint in the middle of its share of the run.
			due := first.at.Add(length * time.Duration(2*i+1) / time.Duration(2*a.checkpoints))
			if wait.For(ctx, time.Until(due)) != nil {
				break
			}
			pause, err := t.checkpoint(ctx)
			if err != nil {
				o.err = err
				cancel()
				break
			}
			o.pauses = append(o.pauses, pause)
		}
		done <- o
	}()
	target := first.bytes + work
	last, end, err := t.next(ctx, target-1)
	o := <-done
	if err := errors.Join(o.err, err); err != nil {
		return 0, nil, err
	}
	if len(o.pauses) != a.checkpoints {
		return 0, nil, fmt.Errorf("%d checkpoints within the run, want %d", len(o.pauses), a.checkpoints)
	}
	// The guest reached the target between two reports, so interpolate.
	share := float64(target-last.bytes) / float64(end.bytes-last.bytes)
	at := last.at.Add(time.Duration(share * float64(end.at.Sub(last.at))))
	return at.Sub(first.at), o.pauses, nil
}

// prepare brings the guest to the state in which an arm begins. A new agent tracks no writes.
// After a live checkpoint, the agent tracks them.
func (t *trial) prepare(ctx context.Context, a arm) error {
	if err := t.RenewAgent(ctx, "n1", "", clusterName, 1); err != nil {
		return err
	}
	if a.tracked {
		if _, err := t.checkpoint(ctx); err != nil {
			return err
		}
	}
	return wait.For(ctx, t.settle)
}

// checkpoint takes a live checkpoint and returns its pause in milliseconds.
func (t *trial) checkpoint(ctx context.Context) (pauseMS float64, err error) {
	var cp printed.Checkpoint
	if err := t.Command(ctx, io.Discard, &cp, "checkpoint", clusterName, "--mode", "live", "-o", "json"); err != nil {
		return 0, err
	}
	if len(cp.Guests) != 1 {
		return 0, fmt.Errorf("checkpoint of %d guests", len(cp.Guests))
	}
	return cp.Guests[0].PauseMS, nil
}
