package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/internal/bare"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

const (
	// turnLength is the duration of a stream if streams and round trips take turns. It is short, so that a checkpoint
	// disturbs both.
	turnLength = 200 * time.Millisecond
	// busyGuests is the size of a cluster whose pause is measured.
	busyGuests = 8
)

// turns follows guests that measure streams and round trips in turn, for ever.
type turns struct {
	booted
	bare bool
}

// read returns the turns that have ended.
func (t turns) read() (r row, _ error) {
	console, err := t.console()
	if err != nil || !t.bare {
		return resultsOn(console), err
	}
	got, err := bare.Read(console)
	for i, trip := range got.RoundTripS {
		r.MBPerS, r.RoundTripUS = append(r.MBPerS, got.BytesPerS[i]/1e6), append(r.RoundTripUS, trip*1e6)
	}
	return r, err
}

// next is read after the end of the present turn.
func (t turns) next(ctx context.Context) (r row, _ error) {
	before, err := t.read()
	if err != nil {
		return r, err
	}
	err = labrun.Poll(ctx, roundBudget, "the guests' results", func() (_ bool, err error) {
		r, err = t.read()
		return len(r.MBPerS) > len(before.MBPerS), err
	})
	return r, err
}

// pauseMS takes a checkpoint, and returns its longest pause. cut may be nil.
func pauseMS(ctx context.Context, lab *labrun.Scratch, cut *api.Cut) (float64, error) {
	taken, err := lab.Checkpoint(ctx, &api.CheckpointRequest{Cluster: clusterName, Cut: cut})
	return labrun.LongestPauseMS(taken), err
}

// measureInterval adds the means of one interval between checkpoints to r. A median would hide the checkpoint.
func (b *bench) measureInterval(ctx context.Context, lab *labrun.Scratch, a arm, r *row) (err error) {
	l := b.bareLoad(bare.Alternate(turnLength), "")
	if !a.bare {
		const forEver = 1 << 30
		if l, err = b.linuxLoad(flows(forEver, turnLength)); err != nil {
			return err
		}
	}
	t := turns{bare: a.bare}
	if t.booted, err = boot(ctx, lab, a.network, l); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.end()) }()
	before, err := t.next(ctx)
	if err != nil {
		return err
	}
	begun, paused := time.Now(), 0.0
	if !isPlain(a.network) {
		if _, err := pauseMS(ctx, lab, nil); err != nil { // only the first checkpoint stores all memory
			return err
		}
		if before, err = t.next(ctx); err != nil {
			return err
		}
		begun = time.Now()
		if paused, err = pauseMS(ctx, lab, nil); err != nil {
			return err
		}
		r.PauseMS = append(r.PauseMS, paused)
	}
	if err := wait.For(ctx, time.Until(begun.Add(b.every-turnLength))); err != nil {
		return err
	}
	after, err := t.next(ctx)
	if err != nil {
		return err
	}
	ran, first := 1-paused/1e3/time.Since(begun).Seconds(), len(before.MBPerS) // the guests' clocks leave the pause out
	r.MBPerS = append(r.MBPerS, mean(after.MBPerS[first:])*ran)
	r.RoundTripUS = append(r.RoundTripUS, mean(after.RoundTripUS[first:])/ran)
	return nil
}

func mean(s result.Sample) (m float64) {
	for _, v := range s {
		m += v / float64(len(s))
	}
	return m
}

// measurePause adds the pauses of barrier cuts to r. Each guest of one node streams to a guest of the other.
func (b *bench) measurePause(ctx context.Context, lab *labrun.Scratch, network string, r *row) (err error) {
	l := b.bareLoad()
	for l.pairs = true; len(l.cmdlines) < busyGuests; {
		l.cmdlines = append(l.cmdlines, bare.Measure(1<<30, turnLength), "")
	}
	running, err := bootInLab(ctx, lab, network, l)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, running.end()) }()
	streams := map[string]int{}
	for i := range 1 + b.times {
		if err := awaitStreams(ctx, lab, streams); err != nil {
			return err
		}
		ms, err := pauseMS(ctx, lab, api.Cut_CUT_BARRIER.Enum())
		if err != nil {
			return err
		}
		if i > 0 { // the first checkpoint has to protect all memory
			r.PauseMS = append(r.PauseMS, ms)
		}
	}
	return awaitStreams(ctx, lab, streams)
}

// awaitStreams waits until each sender has reported more streams than seen says, and none with a gap. It updates seen.
func awaitStreams(ctx context.Context, lab *labrun.Scratch, seen map[string]int) error {
	for i := 1; i < busyGuests; i += 2 {
		sender := guests.Name(i)
		before := seen[sender]
		err := labrun.Poll(ctx, roundBudget, "a stream", func() (bool, error) {
			console, unread := consoleInLab(lab, sender)
			got, err := bare.Read(console)
			seen[sender] = len(got.BytesPerS)
			return seen[sender] > before, errors.Join(unread, err)
		})
		if err != nil {
			return fmt.Errorf("guest %s: %w", sender, err)
		}
	}
	return nil
}
