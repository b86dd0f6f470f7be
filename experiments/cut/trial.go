package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/round"
	"fermata/protocol/wait"
)

const (
	memoryMiB   = guests.MinMemoryMiB
	clusterName = "cut"

	// slowNode is a node that has a guest if there are two or more.
	slowNode = "n2"

	// settle is the time between two checkpoints.
	settle = 300 * time.Millisecond
)

// trial is a lab with one cluster whose guests send each other datagrams.
type trial struct {
	*labrun.Scratch
	guests int
}

// start boots the cluster and waits until all guests send. Its binary has failpoints, because a
// failpoint delays the slow node.
func start(ctx context.Context, o options, nodes, count int) (_ *trial, err error) {
	lab, err := labrun.NewScratch(ctx, o.scratch, name, nodes, "failpoints")
	if err != nil {
		return nil, err
	}
	t := &trial{lab, count}
	defer func() {
		if err != nil {
			err = errors.Join(err, t.End())
		}
	}()
	app := guests.Cluster{Count: count, Work: guests.RunCanary, Tick: time.Second,
		Canary: guests.Canary{Rate: 20, SizeBytes: 200, Length: 24 * time.Hour}}
	if count == 1 {
		app.Work = guests.Idle // it has no peer
	}
	return t, t.BringGuests(ctx, clusterName, o.guestDir, memoryMiB, app, func(console []byte) bool { return atWork(console, count) })
}

// atWork reports whether a guest receives datagrams or, without peers, prints heartbeats.
func atWork(console []byte, count int) (working bool) {
	labrun.Each(console, func(l guests.Line) {
		switch body := l.Body.(type) {
		case guests.CanaryStatus:
			working = working || body.Received > 0
		case guests.Tick:
			working = working || count == 1
		}
	})
	return working
}

// slowDown delays all further cuts of slowNode.
func (t *trial) slowDown(ctx context.Context) error {
	plan := fmt.Sprintf("%s=delay(%s)", failpoint.AgentBeforeCut, slowBy)
	return t.RenewAgent(ctx, slowNode, plan, clusterName, t.guests)
}

func (t *trial) checkpoint(ctx context.Context, cut round.Cut) (*api.Checkpoint, error) {
	if err := wait.For(ctx, settle); err != nil {
		return nil, err
	}
	rep, err := t.Checkpoint(ctx, &api.CheckpointRequest{
		Cluster: clusterName, Mode: api.CaptureMode_CAPTURE_MODE_LIVE, Cut: api.CutOf(cut).Enum(),
	})
	if err == nil && len(rep.GetGuests()) != t.guests {
		err = fmt.Errorf("checkpoint of %d guests, want %d", len(rep.GetGuests()), t.guests)
	}
	return rep, err
}
