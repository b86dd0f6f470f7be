package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/nodeagent/filler"
	"fermata/protocol/api"
	"fermata/vmm/qemu"
)

// The arms with Fermata.
const (
	armLazy     = "restart --lazy"
	armEager    = "restart --eager"
	armResident = "restart, until all is loaded"
	armFiller   = "filler's peak memory"
	armRollback = "rollback, repeated"
	armReturns  = "rollback, until the command returns"
	armNext     = "next checkpoint"
	armFull     = "checkpoint --full"
	armBranch   = "first branch"
	armSecond   = "second branch"
	armPrivate  = "memory of each guest of the second branch"
)

// fastTimes is how many times more often arms are measured that take a fraction of a second.
const fastTimes = 3

// settle lets the kernel free the memory of a guest that has ended, and lets guests write.
const settle = 300 * time.Millisecond

func measureSizes(ctx context.Context, o options, doc *document) error {
	for _, mib := range o.sizesMiB {
		s := series{doc, "sizes", mib}
		if err := withRig(ctx, o, func(x rig) error { return x.measureSize(ctx, o, s) }); err != nil {
			return fmt.Errorf("%d MiB: %w", mib, err)
		}
		best := min(s.median(armIncoming), s.median(armLoadVM))
		if o.newer != "" {
			best = min(best, s.median(armMapped))
		}
		s.atMost("lazy over a bare QEMU", 2.5, s.median(armLazy)/s.median(armBare))
		s.atMost("eager over plain copy", 1.3, s.median(armEager)/s.median(armCopy))
		if smallest := (series{doc, "sizes", o.sizesMiB[0]}); mib == slices.Max(o.sizesMiB) && mib != smallest.mib {
			s.atMost("lazy over the best peer", 0.1, s.median(armLazy)/best)
			s.atMost("lazy over that of the smallest guest", 1.3, s.median(armLazy)/smallest.median(armLazy))
		}
	}
	return nil
}

func (x rig) measureSize(ctx context.Context, o options, s series) (err error) {
	s.note("%d MiB: filling the memory of the guests", s.mib)
	app := filled(1, s.mib)
	p := newPeers(x, filepath.Join(x.Dir, "peer"), s.mib, app, o.newer)
	defer func() { err = errors.Join(err, os.RemoveAll(p.ram)) }()
	from, err := x.prepare(ctx, name, s.mib, app, func() error { return p.prepare(ctx, true) })
	if err != nil {
		return err
	}
	stop := []step{x.do("cluster", "stop", name), pause(settle)}
	restart := func(way string, flags ...string) step {
		return x.back(name, 1, way, append([]string{"restart", name, "--from", from}, flags...)...)
	}
	rollback := x.back(name, 1, api.WayInPlace, "rollback", name, "--from", from)
	for i := range o.n {
		s.note("%d MiB: round %d of %d", s.mib, i+1, o.n)
		var peak float64
		steps := slices.Concat(p.all(s), []step{s.timed(armEager, restart(api.WayEager, "--eager"))}, stop, []step{
			s.timed(armResident, func(ctx context.Context) error {
				return inOrder(ctx, restart(api.WayLazy, "--lazy"), x.arrived(func() { peak = max(peak, x.fillerMiB()) }))
			}),
			rollback, // the first one verifies the checkpoint
		})
		for range fastTimes {
			steps = append(steps, pause(settle), s.timed(armRollback, rollback))
		}
		steps = append(steps, pause(3*time.Second), s.timed(armNext, x.do("checkpoint", name)),
			s.timed(armFull, x.do("checkpoint", name, "--full")))
		for range fastTimes {
			steps = slices.Concat(steps, stop, []step{p.bare(s), s.timed(armLazy, restart(api.WayLazy, "--lazy"))})
		}
		if err := inOrder(ctx, append(steps, stop...)...); err != nil {
			return err
		}
		s.add(armFiller, "MiB", peak)
	}
	return nil
}

// fillerMiB returns the most memory that the filler has had, or 0 if there is none.
func (x rig) fillerMiB() float64 {
	pid, _ := filler.Client{GuestsDir: x.guestsDir()}.PID()
	peak, _ := result.MemoryMiB(pid, "VmHWM")
	return peak
}

func measureSlow(ctx context.Context, o options, doc *document) (err error) {
	s := series{doc, "slow", o.sizesMiB[0]}
	storage, err := labrun.NewFaultyRepository(o.scratch)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, storage.End()) }()
	return withRig(ctx, o, func(x rig) error {
		s.note("100 MB/s: filling the memory of the guests")
		app := filled(1, s.mib)
		p := newPeers(x, filepath.Join(storage.Path, "peer"), s.mib, app, "")
		if _, err := x.prepare(ctx, name, s.mib, app, func() error { return p.prepare(ctx, false) }); err != nil {
			return err
		}
		storage.SlowReads(100e6)
		stop := x.do("cluster", "stop", name)
		for range o.n {
			err := inOrder(ctx, p.byIncoming(s),
				s.timed(armEager, x.back(name, 1, api.WayEager, "restart", name, "--eager")), stop,
				s.timed(armLazy, x.back(name, 1, api.WayLazy, "restart", name, "--lazy")), stop)
			if err != nil {
				return err
			}
		}
		return nil
	}, "--repository", storage.Path)
}

func measureCluster(ctx context.Context, o options, doc *document) error {
	const branched, rewound = 5, 3
	s := series{doc, "cluster", 256}
	err := withRig(ctx, o, func(x rig) error {
		s.note("clusters: filling the memory of the guests")
		from, err := x.prepare(ctx, name, s.mib, filled(rewound, s.mib), nil)
		if err != nil {
			return err
		}
		rollback := x.back(name, rewound, api.WayInPlace, "rollback", name, "--from", from)
		steps := []step{x.do("restart", name), rollback}
		for range fastTimes * o.n {
			steps = append(steps, pause(settle), s.timed(armRollback, rollback),
				pause(settle), s.timed(armReturns, x.do("rollback", name, "--from", from)))
		}
		if err := inOrder(ctx, append(steps, x.do("cluster", "stop", name))...); err != nil {
			return err
		}
		// These guests hardly write, so that those of the first branch leave the processors to the second.
		app := filled(branched, s.mib)
		app.Writer.Rate, app.Writer.Step, app.Writer.Every = 0.1, 100*time.Millisecond, 100*time.Millisecond
		if from, err = x.prepare(ctx, "five", s.mib, app, nil); err != nil {
			return err
		}
		branch := func(as string) step { return x.back(as, branched, api.WayShared, "branch", from, "--as", as, "--lazy") }
		for range o.n {
			err := inOrder(ctx, s.timed(armBranch, branch(branchName)), x.arrived(nil), s.timed(armSecond, branch("second")),
				func(context.Context) error { return x.addPrivate(s, "second", branched) },
				x.do("cluster", "stop", branchName), x.do("cluster", "stop", "second"), pause(settle))
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		s.atMost("rollback of three guests, ms", 150, s.median(armRollback))
		s.atMost("branch of five guests, ms", 700, s.median(armBranch))
		s.atMost("memory of each guest of a further branch, MiB", 60, s.median(armPrivate))
	}
	return err
}

// addPrivate adds the memory that each QEMU of a cluster shares with no other process (proc_pid_smaps(5)).
func (x rig) addPrivate(s series, cluster string, count int) error {
	for i := 1; i <= count; i++ {
		state, err := qemu.ReadState(x.guestDirOf(cluster, i))
		if err != nil {
			return err
		}
		sums, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", state.PID))
		if err != nil {
			return err
		}
		var kiB float64
		_, rest, _ := strings.Cut(string(sums), "\nAnonymous:")
		if _, err := fmt.Sscan(rest, &kiB); err != nil {
			return fmt.Errorf("memory of process %d: %w", state.PID, err)
		}
		s.add(armPrivate, "MiB", kiB/1024)
	}
	return nil
}

func measureWork(ctx context.Context, o options, doc *document) error {
	s := series{doc, "work", 1024}
	err := withRig(ctx, o, func(x rig) error {
		s.note("work: filling the memory of the guest")
		app := guests.Cluster{Count: 1, Work: guests.RunDirty, Tick: time.Minute, Writer: guests.Writer{
			MiB: 512, BallastMiB: 300, Every: 100 * time.Millisecond,
		}}
		if _, err := x.prepare(ctx, name, s.mib, app, nil); err != nil {
			return err
		}
		for range o.n {
			for _, flag := range []string{"--eager", "--lazy"} {
				pages, err := x.work(ctx, o.work, "restart", name, flag)
				if err != nil {
					return err
				}
				s.add("restart "+flag, "MiB written", pages/256)
			}
		}
		return nil
	})
	if err == nil {
		s.atMost("work after an eager restart over that after a lazy one", 1.1, s.median(armEager)/s.median(armLazy))
	}
	return err
}

// work returns the count of the guest's page writes, some time after a command has begun to restore it. All runs begin
// with the same count, which it subtracts as far as the first report shows it.
func (x rig) work(ctx context.Context, d time.Duration, args ...string) (pages float64, err error) {
	begun := time.Now()
	if err := errors.Join(x.fermata(ctx, args...), pause(d-time.Since(begun))(ctx)); err != nil {
		return 0, err
	}
	console, err := os.ReadFile(x.console(name, 1))
	if err != nil {
		return 0, err
	}
	var counts []uint64
	labrun.Each(console, func(l guests.Line) {
		if report, ok := l.Body.(guests.Dirty); ok {
			counts = append(counts, report.Written)
		}
	})
	if len(counts) < 2 {
		return 0, fmt.Errorf("the guest has reported %d times in %s", len(counts), d)
	}
	return float64(counts[len(counts)-1] - counts[0]), x.fermata(ctx, "cluster", "stop", name)
}
