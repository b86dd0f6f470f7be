package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	memoryMiB   = guests.MinMemoryMiB
	clusterName = "loss"

	sizeBytes = 200
	// aloneFor is how long guests send in the arm without checkpoints.
	aloneFor = 15 * time.Second
	// perCheckpoint limits the average time for a checkpoint and the wait before it.
	perCheckpoint = 2500 * time.Millisecond
	// longestWait is the longest random wait before a checkpoint or a restart.
	longestWait = time.Second

	endBudget = 20 * time.Minute
)

// work counts what happened to a cluster.
type work struct {
	checkpoints, restarts int
	recorded, left        uint64        // frames in flight that checkpoints contain, or omitted
	longestMS             float64       // longest pause of any guest
	warmMS                result.Sample // see row.WarmMS
}

// errEarlyEnd marks a run that says nothing about its last checkpoints.
var errEarlyEnd = errors.New("stopped sending before the last checkpoint")

// measure runs one arm and returns its rows. If the checkpoints take longer than the guests send, it tries again with
// guests that send for longer.
func measure(ctx context.Context, o options, a arm, note func(string, ...any)) ([]row, error) {
	const mostDoubled = 3
	for ; ; o.doubled++ {
		rows, err := measureOnce(ctx, o, a, note)
		if !errors.Is(err, errEarlyEnd) || o.doubled == mostDoubled {
			return rows, err
		}
		note("%v; trying again", err)
	}
}

func measureOnce(ctx context.Context, o options, a arm, note func(string, ...any)) (_ []row, err error) {
	note("%s: booting %d guests on %d nodes", a, o.guests, o.nodes)
	lab, err := labrun.NewScratch(ctx, o.scratch, name, o.nodes)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil && ctx.Err() == nil {
			note("%s", lab.Logs())
		}
		err = errors.Join(err, lab.End())
	}()
	app := guests.Cluster{Count: o.guests, Work: guests.RunCanary, Tick: time.Second,
		Canary: guests.Canary{Rate: o.rate, SizeBytes: sizeBytes, Length: o.budget(a), Wires: guests.AllWires}}
	if err := lab.BringGuests(ctx, clusterName, o.guestDir, memoryMiB, app, labrun.Sends); err != nil {
		return nil, err
	}
	begun := time.Now()
	done, err := trouble(ctx, lab, o, a)
	if err != nil {
		return nil, err
	}
	note("  %d checkpoints with %d frames recorded and %d omitted, %d restarts; waiting for the guests to end", done.checkpoints, done.recorded, done.left, done.restarts)
	// Do not read the consoles before the guests have sent everything: that starts processes,
	// which would stall the streams.
	if err := wait.For(ctx, o.budget(a)-time.Since(begun)); err != nil {
		return nil, err
	}
	var s guests.Summary
	consoles := labrun.Consoles{Lab: lab.Lab, Cluster: clusterName, Count: o.guests}
	err = consoles.Await(ctx, endBudget, "the guests to have counted", func(all map[string][]byte) (ok bool, err error) {
		s, err = labrun.Summarise(all)
		return s.CanaryComplete, err
	})
	if err != nil {
		return nil, err
	}
	note("  %+v", s.Totals)
	return rowsOf(o, a, done, s), nil
}

// trouble takes the checkpoints of an arm at random times. In the arms with restarts, it rolls
// the cluster back after a random quarter of them, and at the end.
func trouble(ctx context.Context, lab *labrun.Scratch, o options, a arm) (done work, err error) {
	if a == alone {
		return done, nil
	}
	command := []string{"checkpoint", clusterName, "--mode", "live", "-o", "json"}
	if a == holes {
		command = append(command, "--discard-channels")
	}
	for done.checkpoints < o.n {
		if err := wait.For(ctx, rand.N(longestWait)); err != nil {
			return done, err
		}
		var rep printed.Checkpoint
		if err := lab.Command(ctx, io.Discard, &rep, command...); err != nil {
			return done, err
		}
		done.checkpoints++
		done.recorded += rep.FramesRecorded
		done.left += rep.FramesDiscarded
		done.longestMS = max(done.longestMS, rep.MaxPauseMS)
		if a != running && rand.N(4) == 0 {
			if err := restart(ctx, lab, o, rep.ID); err != nil {
				return done, err
			}
			done.restarts++
		}
	}
	if a != running { // at least once
		if err := restart(ctx, lab, o, "latest"); err != nil {
			return done, err
		}
		done.restarts++
		if done.warmMS, err = warmUp(ctx, lab); err != nil {
			return done, err
		}
	}
	consoles := labrun.Consoles{Lab: lab.Lab, Cluster: clusterName, Count: o.guests}
	all, err := consoles.Read(ctx)
	if err != nil {
		return done, err
	}
	for guest, console := range all {
		if p := labrun.LastCanary(console).Phase; p != "" && p != "send" {
			return done, fmt.Errorf("guest %s %w, because checkpoints took longer than %s on average",
				guest, errEarlyEnd, perCheckpoint<<o.doubled)
		}
	}
	return done, nil
}

// restart waits for a random time, rolls the cluster back with the guests on random nodes, and
// waits for afterRestart.
func restart(ctx context.Context, lab *labrun.Scratch, o options, from string) error {
	if err := wait.For(ctx, rand.N(longestWait)); err != nil {
		return err
	}
	args := []string{"rollback", clusterName, "--from", from}
	shift := rand.N(o.nodes)
	for i := range o.guests {
		args = append(args, "--on", fmt.Sprintf("%s=n%d", guests.Name(i+1), (i+shift)%o.nodes+1))
	}
	if err := lab.Command(ctx, io.Discard, nil, args...); err != nil {
		return err
	}
	return wait.For(ctx, afterRestart)
}

// afterRestart is the time without checkpoints after a restart, so that the stall after a restart
// can be told from that of a checkpoint.
const afterRestart = 300 * time.Millisecond

// settled is the time after a restart until guests run as usual again.
const settled = time.Second

// warmUp returns how much more processor time than usual each guest's virtual processors have
// used since the last restart, in milliseconds. Call it immediately after restart.
func warmUp(ctx context.Context, lab *labrun.Scratch) (result.Sample, error) {
	begun := time.Now().Add(-afterRestart)
	if err := wait.For(ctx, settled); err != nil {
		return nil, err
	}
	pids, err := lab.Processes(ctx, clusterName)
	if err != nil {
		return nil, err
	}
	first, at := virtualProcessors(pids), time.Now()
	if err := wait.For(ctx, settled); err != nil {
		return nil, err
	}
	second, later := virtualProcessors(pids), time.Since(at)
	var warm result.Sample
	for pid, took := range first {
		usual := float64(second[pid]-took) / float64(later)
		warm = append(warm, result.Milliseconds(took)-usual*result.Milliseconds(at.Sub(begun)))
	}
	slices.Sort(warm)
	return warm, nil
}

// virtualProcessors returns the run time of the virtual processors of each guest in pids. It
// counts all threads but QEMU's main loop, because the others are idle in a guest that only computes.
// The first number in schedstat is the run time in nanoseconds (Documentation/scheduler/sched-stats.rst).
func virtualProcessors(pids []int) map[int]time.Duration {
	all := map[int]time.Duration{}
	for _, pid := range pids {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
		for _, thread := range threads {
			stat, _ := os.ReadFile(filepath.Join(thread, "schedstat"))
			var ran int64
			if _, err := fmt.Sscan(string(stat), &ran); err == nil && filepath.Base(thread) != fmt.Sprint(pid) {
				all[pid] += time.Duration(ran)
			}
		}
	}
	return all
}
