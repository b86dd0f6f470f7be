package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"fermata/cmd/internal/remote"
	"fermata/internal/benchguest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// A part of the trial has so many rounds, as its time allows.
	leastRounds, mostRounds = 3, 9

	checkpointsTime = 70 * time.Second
	restartsTime    = 35 * time.Second
	fabricTime      = 10 * time.Second

	// The least rounds take about as long as 20 checkpoints. So guests whose checkpoint is too slow get a smaller size.
	slowCheckpoint, fitCheckpoint = 5 * time.Second, 4 * time.Second

	// A guest's usual speed is taken from calm spans. They are as long as a checkpoint, within these limits.
	shortestCalm, longestCalm = 100 * time.Millisecond, time.Second
	// transferTime is the length of a round of the fabric.
	transferTime = 500 * time.Millisecond
)

// trial carries out a plan. It leaves the cluster and its checkpoints to its caller.
type trial struct {
	*plan
	op   api.OperatorClient
	show func(*api.Event)

	report *Report
	guests []*guest
	part   string        // for the progress
	taken  []string      // IDs of the checkpoints that exist, oldest first
	calm   time.Duration // see shortestCalm
}

// run also returns the figures so far with an error, if there are any.
func (t *trial) run(ctx context.Context) (*Report, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // detaches from the guests
	t.part = "start"
	first, err := t.start(ctx)
	if mib := t.fitting(first); err == nil && mib < t.mib {
		t.part, t.mib = fmt.Sprintf("start again with %d MiB", mib), mib
		if _, err = remove(ctx, t.op); err == nil {
			first, err = t.start(ctx)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("start the guests: %w", err)
	}
	t.report, t.calm = newReport(t.plan), min(max(first, shortestCalm), longestCalm)
	if err := t.measure(ctx); err != nil {
		return t.report.cutShort(t.part), err
	}
	t.report.Advice = advise(t.report)
	return t.report, nil
}

func (t *trial) measure(ctx context.Context) error {
	if err := t.repeat(ctx, "checkpoints", checkpointsTime, t.checkpointRound); err != nil {
		return err
	}
	if err := t.repeat(ctx, "restarts", restartsTime, t.restartRound); err != nil {
		return err
	}
	if len(t.guests) < 2 {
		t.report.FabricRate.giveUp("it takes two nodes, and only " + t.guests[0].node + " took part")
		t.report.KernelRate = t.report.FabricRate
		return nil
	}
	round := func(ctx context.Context) error { return t.transfer(ctx, &t.report.FabricRate) }
	if err := t.repeat(ctx, "fabric", fabricTime, round); err != nil {
		return err
	}
	return t.measureKernel(ctx)
}

// fitting returns the size with which to go on after a first checkpoint.
func (o options) fitting(first time.Duration) (mib int64) {
	if !o.mayShrink || first <= slowCheckpoint {
		return o.mib
	}
	return max(o.mib*int64(fitCheckpoint)/int64(first)&^1, leastMiB)
}

func (t *trial) repeat(ctx context.Context, part string, budget time.Duration, one func(context.Context) error) error {
	begun := time.Now()
	for done := 0; t.goesOn(done, time.Since(begun), budget); done++ {
		t.part = fmt.Sprintf("%s, round %d", part, done+1)
		if err := one(ctx); err != nil {
			return fmt.Errorf("%s: %w", t.part, err)
		}
	}
	return nil
}

// goesOn reports whether a part gets another round.
func (o options) goesOn(done int, took, budget time.Duration) bool {
	if o.rounds > 0 {
		return done < o.rounds
	}
	return done < leastRounds || done < mostRounds && took+took/time.Duration(done) <= budget
}

func (t *trial) say(what string) { t.show(&api.Event{Step: t.part, Text: what}) }

// each calls f for all guests at once.
func (t *trial) each(f func(i int, g *guest) error) error {
	errs := make([]error, len(t.guests))
	var running sync.WaitGroup
	for i, g := range t.guests {
		running.Go(func() { errs[i] = f(i, g) })
	}
	running.Wait()
	return cmp.Or(errs...)
}

func (t *trial) tell(commands string) error {
	return t.each(func(_ int, g *guest) error { return g.tell(commands) })
}

// rewrite returns when each guest has written all its data anew. The guests go on.
func (t *trial) rewrite() error {
	return t.each(func(_ int, g *guest) error {
		if err := g.tell("W"); err != nil {
			return err
		}
		return g.write(t.mib)
	})
}

// boot creates the cluster of a plan, with these keys for its network, and waits for its guests.
func (t *trial) boot(ctx context.Context, p *plan, network string) error {
	t.say("boot the guests")
	// If an interrupt cancelled this call, the cluster could appear after the clean-up.
	_, err := t.op.CreateCluster(context.WithoutCancel(ctx), &api.CreateClusterRequest{SpecYaml: p.spec(network)})
	if err != nil {
		return err
	}
	req := &api.StartClusterRequest{Name: clusterName}
	if _, err := remote.Request(t.op.StartCluster, req).Await(ctx, nil); err != nil {
		return err
	}
	t.guests, t.taken = nil, nil
	for i, n := range p.nodes {
		t.guests = append(t.guests, &guest{name: guestName(i), node: n.GetName()})
	}
	return t.each(func(i int, g *guest) error {
		if err := g.attach(ctx, t.op); err != nil {
			return err
		}
		if _, err := g.await(0); err != nil {
			return err
		}
		peer := guestMAC(i ^ 1)
		return g.tell(fmt.Sprintf("%xM%xS%xP", p.mib, rand.Uint64(), binary.LittleEndian.Uint64(append(peer[:], 0, 0))))
	})
}

// start boots the guests, and returns the time of their first full checkpoint. That is no figure, because the nodes
// have yet to learn how the guests write.
func (t *trial) start(ctx context.Context) (time.Duration, error) {
	if err := t.boot(ctx, t.plan, fmt.Sprintf("mtu: %d", benchguest.MTU)); err != nil {
		return 0, err
	}
	// Only the deletion of a checkpoint frees the packs of an aborted round. So take a tiny one, whatever comes.
	if _, err := t.checkpoint(context.WithoutCancel(ctx), api.CaptureMode_CAPTURE_MODE_AUTO); err != nil {
		return 0, err
	}
	t.say("first checkpoint")
	if err := t.rewrite(); err != nil {
		return 0, err
	}
	first, err := t.checkpoint(ctx, api.CaptureMode_CAPTURE_MODE_AUTO)
	return durable(first), err
}

func (t *trial) checkpoint(ctx context.Context, mode api.CaptureMode) (*api.Checkpoint, error) {
	req := &api.CheckpointRequest{Cluster: clusterName, Label: mark, Mode: mode}
	result, err := remote.Request(t.op.TakeCheckpoint, req).Await(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("checkpoint: %w", err)
	}
	t.taken = append(t.taken, result.GetCheckpoint().GetId())
	return result.GetCheckpoint(), nil
}

func durable(c *api.Checkpoint) time.Duration {
	return time.Duration(c.GetDurableUs()) * time.Microsecond
}

// prune deletes all checkpoints but the newest, on which the next one builds.
func (t *trial) prune(ctx context.Context) error {
	for ; len(t.taken) > 1; t.taken = t.taken[1:] {
		if err := deleteCheckpoint(ctx, t.op, t.taken[0]); err != nil {
			return err
		}
	}
	// Their data stays for as long as a round of another cluster lasts. Two more checkpoints may follow.
	_, err := t.lookAtStorage(ctx, t.op, 2)
	return err
}

// checkpointRound measures the file system while the guests rest, and then what checkpoints take from their work.
func (t *trial) checkpointRound(ctx context.Context) error {
	r := t.report
	t.say("direct write and read")
	if err := errors.Join(t.tell("R"), t.prune(ctx)); err != nil {
		return err
	}
	if err := t.direct(ctx); err != nil {
		return err
	}
	t.say("metadata")
	if err := t.metadata(ctx); err != nil {
		return err
	}
	t.say("default checkpoint")
	calm, err := t.watch(ctx)
	if err != nil {
		return err
	}
	taken, err := t.checkpoint(ctx, api.CaptureMode_CAPTURE_MODE_AUTO)
	if err != nil {
		return err
	}
	r.addDefault(taken)
	if calm, err = t.settle(ctx, calm, &r.Lost); err != nil {
		return err
	}
	t.say("no checkpoint")
	if err := wait.For(ctx, durable(taken)); err != nil {
		return err
	}
	if calm, err = t.settle(ctx, calm, &r.Noise); err != nil || r.StopLost.NotMeasured != "" {
		return err
	}
	t.say("checkpoint in mode stop")
	taken, err = t.checkpoint(ctx, api.CaptureMode_CAPTURE_MODE_STOP)
	switch class := fault.ClassOf(err); {
	case err == nil:
		r.StopPause.add(longest(taken, (*api.GuestReport).GetPauseUs))
		_, err = t.settle(ctx, calm, &r.StopLost)
	case ctx.Err() == nil && class != fault.Unknown && class != fault.Unavailable: // such as too little capture_mib
		r.StopPause.giveUp(err.Error())
		r.StopLost.giveUp(err.Error())
		return nil
	}
	return err
}

// watch returns a calm span of each guest. The guests first rewrite their data, because a checkpoint slows down the
// next write to each page.
func (t *trial) watch(ctx context.Context) ([]span, error) {
	if err := t.rewrite(); err != nil {
		return nil, err
	}
	spans := make([]span, len(t.guests))
	return spans, t.each(func(i int, g *guest) (err error) {
		if spans[i].from, err = g.read(); err != nil {
			return err
		}
		if err := errors.Join(wait.For(ctx, t.calm), g.write(1)); err != nil {
			return err
		}
		spans[i].to, err = g.read()
		return err
	})
}

// settle adds the largest loss of a guest since the spans before to a figure, in milliseconds. It returns newer spans.
func (t *trial) settle(ctx context.Context, before []span, into *Figure) ([]span, error) {
	after, err := t.watch(ctx)
	if err != nil {
		return nil, err
	}
	most, slowest := math.Inf(-1), math.Inf(1)
	for i := range after {
		lost, usual, err := lossOf(before[i], after[i])
		if err != nil {
			return nil, err
		}
		most, slowest = max(most, lost), min(slowest, usual)
	}
	into.add(most * 1e3)
	if into == &t.report.Noise {
		t.report.GuestRate.add(slowest)
	}
	return after, nil
}

func (t *trial) direct(ctx context.Context) error {
	if t.report.WriteRate.NotMeasured != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // the coordinator has a limit, and the default is too short
	defer cancel()
	bytes := min(t.bytes(), api.MaxProbeBytes)
	reply, err := t.op.MeasureStorage(ctx, &api.MeasureStorageRequest{Nodes: t.names(), Bytes: bytes})
	if err != nil {
		return fmt.Errorf("direct write and read: %w", err)
	}
	t.report.addDirect(reply.GetNodes(), bytes)
	return nil
}

func (t *trial) metadata(ctx context.Context) error {
	if t.report.Commit.NotMeasured != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // as for direct
	defer cancel()
	reply, err := t.op.MeasureStorage(ctx, &api.MeasureStorageRequest{Nodes: t.names(), Metadata: true})
	if err != nil {
		return fmt.Errorf("metadata: %w", err)
	}
	t.report.addMetadata(reply.GetNodes())
	return nil
}

// restartRound stores resting guests twice, and restarts them twice. The eager restart comes first, because only a lazy
// one leaves packs in the page cache.
func (t *trial) restartRound(ctx context.Context) error {
	r := t.report
	t.say("checkpoint of resting guests")
	if err := errors.Join(t.rewrite(), t.tell("R"), t.prune(ctx)); err != nil {
		return err
	}
	taken, err := t.checkpoint(ctx, api.CaptureMode_CAPTURE_MODE_AUTO)
	if err != nil {
		return err
	}
	r.RestingStoreRate.add(rate(taken.GetNewBytes(), taken.GetDurableUs()))
	t.say("checkpoint without new data")
	if taken, err = t.checkpoint(ctx, api.CaptureMode_CAPTURE_MODE_AUTO); err != nil {
		return err
	}
	r.addIdle(taken)
	t.say("eager restart")
	done, err := t.restart(ctx, taken, api.MemoryLoading_MEMORY_LOADING_EAGER)
	if err != nil {
		return err
	}
	r.EagerRestart.add(millis(done.GetRestartUs()))
	r.EagerRate.add(rate(taken.GetNonZeroBytes(), done.GetRestartUs()))
	t.say("default restart")
	if done, err = t.restart(ctx, taken, api.MemoryLoading_MEMORY_LOADING_UNSPECIFIED); err != nil {
		return err
	}
	r.Restart.add(millis(done.GetRestartUs()))
	r.Resident.add(millis(max(done.GetResidentUs(), done.GetRestartUs())))
	return nil
}

// restart stops the resting guests and restarts them. They must then be where they were.
func (t *trial) restart(ctx context.Context, from *api.Checkpoint, how api.MemoryLoading) (*api.RestartReport, error) {
	written := make([]uint64, len(t.guests))
	err := t.each(func(i int, g *guest) error {
		defer g.detach(nil)
		r, _, err := g.ask("")
		written[i] = r.written
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := stop(ctx, t.op); err != nil {
		return nil, fmt.Errorf("stop the guests: %w", err)
	}
	req := &api.RestartRequest{Cluster: clusterName, From: from.GetId(), Memory: how}
	result, err := remote.Request(t.op.Restart, req).Await(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("restart: %w", err)
	}
	if result.GetRestart().GetRestartUs() == 0 {
		return nil, fault.New(fault.Unavailable, "restart: its time is unknown, because the request had to be repeated")
	}
	return result.GetRestart(), t.each(func(i int, g *guest) error {
		if err := g.attach(ctx, t.op); err != nil {
			return err
		}
		r, _, err := g.ask("")
		if err == nil && r.written != written[i] {
			err = fault.New(fault.Corrupt, "the guest on node %s has not come back as it was", g.node)
		}
		return err
	})
}

// transfer counts what arrives at the second guest while the first one sends.
func (t *trial) transfer(ctx context.Context, into *Figure) (err error) {
	sender, receiver := t.guests[0], t.guests[1]
	t.say("from " + sender.node + " to " + receiver.node)
	var s span
	if err := errors.Join(sender.tell("T"), wait.For(ctx, shortestCalm)); err != nil {
		return err
	}
	if s.from, err = receiver.read(); err != nil {
		return err
	}
	if err := wait.For(ctx, transferTime); err != nil {
		return err
	}
	if s.to, err = receiver.read(); err != nil {
		return err
	}
	if s.to.received <= s.from.received {
		into.giveUp("no frames of " + sender.node + " arrived on " + receiver.node + " in a round")
	}
	into.add(float64(s.to.received-s.from.received) / (1 << 20) / s.seconds())
	return sender.tell("R")
}
