package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	interval   = 100 * time.Millisecond // between two transient checkpoints
	drainEvery = time.Minute

	// busyMiB is the memory that a busy guest rewrites as fast as it can.
	busyMiB = 2

	spells = 60 // into which the long run is divided
)

// counts are how much the lab has done.
type counts struct {
	at      time.Time
	rounds  float64
	cpuMS   float64 // of all processes: coordinator, etcd, agents, data planes and QEMUs
	written float64
}

func (b *bench) count(ctx context.Context, pids []int) (counts, error) {
	c, clusterErr := b.lab.Cluster(ctx, cluster)
	cpu, cpuErr := labrun.CPUTime(pids)
	written, err := b.written()
	return counts{time.Now(), float64(c.GetEpoch()), result.Milliseconds(cpu), written},
		errors.Join(clusterErr, cpuErr, err)
}

// rates are counts for each second, with one value for each spell.
type rates struct{ rounds, cpuMS, written result.Sample }

// spell adds a time of the given length to r. With protected, that contains at least one round.
func (b *bench) spell(ctx context.Context, r *rates, pids []int, length time.Duration, protected bool) error {
	before, err := b.count(ctx, pids)
	if err = errors.Join(err, wait.For(ctx, length)); err != nil {
		return err
	}
	var after counts
	err = labrun.Poll(ctx, budget, "a round, and progress of the guests", func() (_ bool, err error) {
		after, err = b.count(ctx, pids)
		worked := b.app.Work == guests.Idle || after.written > before.written
		return worked && (!protected || after.rounds > before.rounds), err
	})
	seconds := after.at.Sub(before.at).Seconds()
	r.rounds = append(r.rounds, (after.rounds-before.rounds)/seconds)
	r.cpuMS = append(r.cpuMS, (after.cpuMS-before.cpuMS)/seconds)
	r.written = append(r.written, (after.written-before.written)/seconds)
	return err
}

// inTurns measures spells without and with transient checkpoints. These then go on.
func (b *bench) inTurns(ctx context.Context) (without, with rates, err error) {
	pids, err := b.lab.Processes(ctx, cluster)
	for i := 0; i < 2*b.n && err == nil; i++ {
		r, every := &without, "never"
		if i%2 == 1 {
			r, every = &with, interval.String()
		}
		b.note("transient checkpoints: " + every)
		if err = errors.Join(b.policy(ctx, "--transient", every), wait.For(ctx, b.window/3)); err == nil {
			err = b.spell(ctx, r, pids, b.window, r == &with)
		}
	}
	return without, with, err
}

// idle measures the processor time of a round of guests that do nothing.
func (b *bench) idle(ctx context.Context) error {
	if err := b.start(ctx, guests.Idle, guests.Writer{}); err != nil {
		return err
	}
	without, with, err := b.inTurns(ctx)
	if err != nil {
		return err
	}
	cost := row{Figure: "idle round, processor ms"}
	for i := range with.cpuMS {
		cost.Value = append(cost.Value, (with.cpuMS[i]-without.cpuMS[i])/with.rounds[i])
	}
	b.doc.Rows = append(b.doc.Rows, cost)
	b.doc.Goals = append(b.doc.Goals, result.AtMost("processor time of an idle round, ms", 25, cost.Value.Median()))
	return nil
}

// busy measures what continuous protection costs guests that use all processors.
func (b *bench) busy(ctx context.Context) error {
	if err := b.start(ctx, guests.RunDirty, guests.Writer{MiB: busyMiB, Every: reportEvery}); err != nil {
		return err
	}
	without, with, err := b.inTurns(ctx)
	if err != nil {
		return err
	}
	work := row{"busy guest's work, MiB/s", with.written, "unprotected", without.written}
	b.doc.Rows = append(b.doc.Rows, work, row{Figure: "its rounds a second", Value: with.rounds})
	b.doc.Goals = append(b.doc.Goals, result.AtMost("share of a busy guest's work that is lost", 0.3, 1-work.ratio()))
	return nil
}

// steady protects guests that write at a fixed rate, for a long time.
func (b *bench) steady(ctx context.Context) error {
	if err := b.start(ctx, guests.RunDirty, b.evenLoad()); err != nil {
		return err
	}
	if err := b.policy(ctx, "--transient", interval.String(), "--every", drainEvery.String()); err != nil {
		return err
	}
	answers, err := b.answersDuring(ctx, b.endure)
	b.doc.Rows = append(b.doc.Rows, row{Figure: "answer outside, ms", Value: answers})
	b.doc.Goals = append(b.doc.Goals, result.AtMost("time of an answer outside, p99, ms", 200, answers.Quantile(0.99)))
	return err
}

// endure lets the checkpoints go on, and compares the peak sizes in the last third of that time with the second.
func (b *bench) endure(ctx context.Context) error {
	pids, err := b.lab.Processes(ctx, cluster)
	if err != nil {
		return err
	}
	begun, n := time.Now(), min(spells, max(3, int(b.length/time.Second)))
	var all rates
	var tier, etcd, memory result.Sample
	for i := range n {
		err := b.spell(ctx, &all, pids, b.length/time.Duration(n), true)
		inTier, tierErr := result.DirBytes(b.lab.TierDir(nodes[0]))
		inEtcd, etcdErr := result.DirBytes(filepath.Join(b.lab.Dir, "etcd", "data", "member", "snap"))
		daemons, memoryErr := b.daemonsMiB()
		if err := errors.Join(err, tierErr, etcdErr, memoryErr); err != nil {
			return err
		}
		tier, etcd = append(tier, float64(inTier)/mib), append(etcd, float64(inEtcd)/mib)
		memory = append(memory, daemons)
		b.note(fmt.Sprintf("%.1f a second; tier %.0f MiB, etcd %.1f MiB, daemons %.0f MiB",
			all.rounds[i], tier[i], etcd[i], memory[i]))
	}
	lapses, err := b.lab.Events(ctx, history.Unprotected, begun)
	b.doc.Rows = append(b.doc.Rows, row{Figure: "rounds a second", Value: all.rounds})
	b.doc.Goals = append(b.doc.Goals, result.AtLeast("rounds a second", 9.9, all.rounds.Median()),
		result.AtMost("times without protection", 0, float64(len(lapses))))
	for _, r := range []row{
		{Figure: "tier, MiB", Value: tier}, {Figure: "etcd, MiB", Value: etcd}, {Figure: "daemons, MiB", Value: memory},
	} {
		r.Value, r.Peer, r.Beside = r.Value[2*n/3:], "earlier", r.Value[n/3:2*n/3]
		b.doc.Rows = append(b.doc.Rows, r)
		b.doc.Goals = append(b.doc.Goals,
			result.AtMost("growth of the peak: "+r.Figure, 1.1, slices.Max(r.Value)/max(slices.Max(r.Beside), 1)))
	}
	return err
}

// daemonsMiB returns the memory of the coordinator and one agent.
func (b *bench) daemonsMiB() (sum float64, err error) {
	coordinator, coordinatorErr := b.lab.CoordinatorPID()
	agent, agentErr := b.lab.AgentPID(nodes[0])
	err = errors.Join(coordinatorErr, agentErr)
	for _, pid := range []int{coordinator, agent} {
		size, sizeErr := result.MemoryMiB(pid, "RssAnon")
		sum, err = sum+size, errors.Join(err, sizeErr)
	}
	return sum, err
}
