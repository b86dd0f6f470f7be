package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
)

// writeRate is how many MiB a guest writes each second. Both together leave the storage idle for most of the time.
const writeRate = 8

func (b *bench) evenLoad() guests.Writer {
	return guests.Writer{MiB: b.loadMiB, Rate: writeRate, Every: reportEvery, Ascending: true}
}

// method collects the checkpoints of one kind.
type method struct{ durableMS, agentsMS, writtenMiB result.Sample }

const (
	goalSooner  = "time of a direct checkpoint over a transient one"
	timesSooner = 3
)

// levels compares the kinds of checkpoints.
func (b *bench) levels(ctx context.Context) error {
	if err := b.start(ctx, guests.RunDirty, b.evenLoad()); err != nil {
		return err
	}
	look := max(time.Duration(b.loadMiB)*time.Second/writeRate/20, interval) // as with auto
	var direct, transient, trickled method
	var drainedMiB result.Sample
	turn := []func() error{
		func() error { return b.take(ctx, &direct, false) },
		func() error { return b.policy(ctx, "--trickle", look.String(), "--every", "never") },
		func() error { return b.take(ctx, &trickled, false) },
		func() error { return b.policy(ctx, "--trickle", "never") },
		func() error { return b.take(ctx, &transient, true) },
		func() error { return b.take(ctx, &transient, true) }, // so that half of the tier's pages are dead
		func() error {
			before := b.repo.BytesWritten()
			err := b.lab.Command(ctx, io.Discard, nil, "checkpoints", "drain", cluster)
			drainedMiB = append(drainedMiB, float64(b.repo.BytesWritten()-before)/mib)
			return err
		},
	}
	for i := range b.n * len(turn) {
		if err := turn[i%len(turn)](); err != nil {
			return err
		}
	}
	sooner := row{"transient checkpoint, ms", transient.durableMS, "direct", direct.durableMS}
	drain := row{"drain, MiB", drainedMiB, "direct", direct.writtenMiB}
	trickle := row{"checkpoint after trickle, ms", trickled.durableMS, "direct", direct.durableMS}
	b.doc.Rows = append(b.doc.Rows, sooner, drain, trickle,
		row{"trickle and checkpoint, MiB", trickled.writtenMiB, "direct", direct.writtenMiB})
	b.doc.Goals = append(b.doc.Goals,
		result.AtLeast(goalSooner, timesSooner, 1/sooner.ratio()),
		result.AtMost("bytes of a drain over a direct checkpoint", 1.1, drain.ratio()),
		result.AtMost("time until durable with trickle over without", 0.5, trickle.ratio()))
	return nil
}

// take takes a checkpoint when the guests have rewritten all their load.
func (b *bench) take(ctx context.Context, m *method, transient bool) error {
	before := b.repo.BytesWritten()
	written, err := b.written()
	if err == nil {
		err = b.awaitWritten(ctx, written+float64(b.loadMiB))
	}
	if err != nil {
		return err
	}
	begun, err := b.agentsTime()
	if err != nil {
		return err
	}
	taken, err := b.lab.Checkpoint(ctx, &api.CheckpointRequest{Cluster: cluster, Transient: transient})
	if err != nil {
		return err
	}
	ended, err := b.agentsTime()
	if err != nil {
		return err
	}
	m.agentsMS = append(m.agentsMS, result.Milliseconds(ended-begun))
	if transient && taken.GetLevel() != api.LevelTransient {
		return fmt.Errorf("%s is not transient: %v", taken.GetId(), taken.GetWarnings())
	}
	m.durableMS = append(m.durableMS, labrun.MS(taken.GetDurableUs()))
	m.writtenMiB = append(m.writtenMiB, float64(b.repo.BytesWritten()-before)/mib)
	b.note(fmt.Sprintf("%s, %s: %d MiB in %.0f ms",
		taken.GetId(), api.LevelName(taken.GetLevel()), taken.GetStoredBytes()/mib, labrun.MS(taken.GetDurableUs())))
	return nil
}
