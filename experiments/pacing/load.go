package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

// load describes the guests that are checkpointed. Each guest has a node of its own.
type load struct {
	name      string
	memoryMiB int
	app       guests.Cluster
	working   func(console []byte) bool
	slower    float64 // bounds the time until durable with pacing, relative to that without
}

// The guest of idle has filled its memory and now only prints a line each second. The guest of writing
// resembles that of experiments/pause, and the guests of streaming those of experiments/loss.
var (
	idle = load{name: "idle", memoryMiB: 512, working: hasLine("DIRTY-EXIT"), slower: 1.15,
		app: guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: guests.Writer{MiB: 1, BallastMiB: 256, Length: time.Second}}}
	writing = load{name: "writing", memoryMiB: 512, working: hasLine("DIRTY"), slower: 2,
		app: guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: guests.Writer{MiB: 64, BallastMiB: 256, Rate: 20}}}
	streaming = load{name: "streaming", memoryMiB: guests.MinMemoryMiB, working: labrun.Sends, slower: 2,
		app: guests.Cluster{Count: 2, Work: guests.RunCanary,
			Canary: guests.Canary{Rate: 60, SizeBytes: 200, Length: 24 * time.Hour, Wires: guests.AllWires}}}
)

// hasLine returns a function that reports whether a console has a line of this kind.
func hasLine(kind string) func(console []byte) bool {
	return func(console []byte) bool { return bytes.Contains(console, []byte("FERMATA "+kind+" ")) }
}

const (
	// rest is the shortest time before a checkpoint. Up to as much again is added at random, so that
	// checkpoints do not fall into step with periodic work in a guest.
	rest = 400 * time.Millisecond
	// reported is the time after which a canary has reported a stall. It reports once a second.
	reported = 1500 * time.Millisecond
)

// trial is one lab whose guests are at work.
type trial struct {
	lab     *labrun.Lab
	pids    []int   // daemons and guests
	pauseMS float64 // longest pause so far
}

// measure runs a load in a new lab, and adds the measurements to r.
func measure(ctx context.Context, o options, l load, r *row) (err error) {
	lab, err := labrun.NewScratchOf(ctx, o.scratch, name, l.app.Count, func(lab *labrun.Lab) {
		if !r.Paced {
			lab.Args = append(lab.Args, "--no-pacing")
		}
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	if err := lab.BringGuests(ctx, name, o.guestDir, l.memoryMiB, l.app, l.working); err != nil {
		return err
	}
	t := trial{lab: lab.Lab}
	if t.pids, err = lab.Processes(ctx, name); err != nil {
		return err
	}
	for range o.n {
		if err := lab.DeleteCheckpoints(ctx, name); err != nil {
			return err
		}
		if err := t.checkpoint(ctx, &r.Full, "--full"); err != nil {
			return err
		}
		if err := t.checkpoint(ctx, &r.Incremental); err != nil {
			return err
		}
	}
	r.PauseMS = append(r.PauseMS, t.pauseMS)
	if l.app.Work&guests.RunCanary == 0 {
		return nil
	}
	stall, err := t.longestStall(ctx, l.app)
	r.StallMS = append(r.StallMS, result.Milliseconds(stall))
	return err
}

// checkpoint rests, takes a live checkpoint with these flags, and adds its cost to c.
func (t *trial) checkpoint(ctx context.Context, c *cost, flags ...string) error {
	resting, err := t.meter(func() error { return wait.For(ctx, rest+rand.N(rest)) })
	if err != nil {
		return err
	}
	var report printed.Checkpoint
	args := append([]string{"checkpoint", name, "--mode", "live", "-o", "json"}, flags...)
	busy, err := t.meter(func() error { return t.lab.Command(ctx, io.Discard, &report, args...) })
	if err != nil {
		return err
	}
	c.DurableMS = append(c.DurableMS, report.DurableMS)
	c.CPUMS = append(c.CPUMS, busy.cpuMS)
	c.AddedMS = append(c.AddedMS, busy.cpuMS-resting.cpuMS*busy.wallMS/resting.wallMS)
	t.pauseMS = max(t.pauseMS, report.MaxPauseMS)
	return nil
}

// usage is the processor time of daemons and guests during some time.
type usage struct{ cpuMS, wallMS float64 }

// meter returns the usage while do runs.
func (t *trial) meter(do func() error) (usage, error) {
	begun := time.Now()
	before, err := labrun.CPUTime(t.pids)
	if err != nil {
		return usage{}, err
	}
	if err := do(); err != nil {
		return usage{}, err
	}
	after, err := labrun.CPUTime(t.pids)
	return usage{result.Milliseconds(after - before), result.Milliseconds(time.Since(begun))}, err
}

// longestStall returns the longest time between two datagrams of any stream so far, minus the usual
// time between them.
func (t *trial) longestStall(ctx context.Context, app guests.Cluster) (time.Duration, error) {
	if err := wait.For(ctx, reported); err != nil {
		return 0, err
	}
	consoles := labrun.Consoles{Lab: t.lab, Cluster: name, Count: app.Count}
	all, err := consoles.Read(ctx)
	var gap time.Duration
	for _, console := range all {
		gap = max(gap, labrun.LastCanary(console).Gap.Duration())
	}
	return gap - time.Second/time.Duration(app.Canary.Rate), err
}
