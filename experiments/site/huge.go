package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/experiments/printed"
	"fermata/protocol/api"
)

const (
	hugeCluster = "chunks"
	hugeRounds  = 10
	// mostFaults bounds the nested faults for each 2 MiB that a guest writes to between two checkpoints.
	mostFaults = 4
	leastHuge  = 0.95
)

var (
	countingHuge = step{"counting huge pages and nested faults", true, (*site).keepHugePages}
	hugeSteps    = append(slices.Clone(steps[:3]), countingHuge, // after those that install
		step{"restarting from a checkpoint in stop mode", true, (*site).joinUntracked})
)

// countScript prints, for all guests of a machine, the nested faults that KVM has mended, and their anonymous memory
// and the part of it on huge pages, in KiB. Guest memory is QEMU's only mapping of its size.
const countScript = `for pid in $(pgrep -u fermata-qemu qemu); do
	cat /sys/kernel/debug/kvm/$pid-*/pf_fixed
	awk '/^Size:/ { ram = $2 == %d } ram && /^(Anonymous|AnonHugePages):/ { print $2 }' /proc/$pid/smaps
done | awk '{ sum[NR %% 3] += $1 } END { print sum[1] + 0, sum[2] + 0, sum[0] + 0 }'`

type pageCounts struct{ faults, usedKiB, hugeKiB float64 }

func (s *site) countPages(ctx context.Context) (sum pageCounts, _ error) {
	for _, m := range s.machines {
		out, err := m.run(ctx, fmt.Sprintf(countScript, guestMiB<<10))
		var c pageCounts
		if err == nil {
			_, err = fmt.Sscan(out, &c.faults, &c.usedKiB, &c.hugeKiB)
		}
		if err != nil {
			return sum, fmt.Errorf("count the pages on %s: %w", m.name, err)
		}
		sum = pageCounts{sum.faults + c.faults, sum.usedKiB + c.usedKiB, sum.hugeKiB + c.hugeKiB}
	}
	return sum, nil
}

// keepHugePages shows what the memory of a new installation costs under KVM.
func (s *site) keepHugePages(ctx context.Context) error {
	const cluster = hugeCluster
	if err := s.start(ctx, cluster); err != nil {
		return err
	}
	if err := s.checkpoint(ctx, cluster); err != nil {
		return err
	}
	before, err := s.countPages(ctx)
	var chunks float64
	for i := 0; i < hugeRounds && err == nil; i++ {
		var taken printed.Checkpoint
		taken, err = ask[printed.Checkpoint](ctx, s.head, "checkpoint "+cluster)
		for _, g := range taken.Guests {
			chunks += float64(g.TakenBytes >> 21)
		}
	}
	if err != nil {
		return err
	}
	for _, next := range []string{"rollback", "rollback --eager", "cluster stop"} {
		now, err := s.countPages(ctx)
		if err != nil {
			return err
		}
		if now.hugeKiB < leastHuge*now.usedKiB || now.usedKiB == 0 {
			return fmt.Errorf("before the %s, %.0f of %.0f KiB are on huge pages", next, now.hugeKiB, now.usedKiB)
		}
		if next == "rollback" {
			s.show("after %d rounds, %.1f %% of guest memory is on huge pages; each of %.0f written chunks has cost "+
				"%.1f nested faults (goal: %d)", hugeRounds, 100*now.hugeKiB/now.usedKiB, chunks,
				(now.faults-before.faults)/chunks, mostFaults)
		} else if err := s.checkpoint(ctx, cluster); err != nil {
			return err
		}
		if err := s.head.do(ctx, "fermata "+next+" "+cluster); err != nil {
			return err
		}
	}
	s.show("guests keep their huge pages through a rollback in place, and one into new QEMUs")
	return s.restartOnHugePages(ctx, cluster)
}

// restartLazily restarts a cluster without flags, and counts its pages when the agents have joined those of all guests.
func (s *site) restartLazily(ctx context.Context, cluster string) (now pageCounts, _ error) {
	before, err := s.countJoined(ctx)
	if err != nil {
		return now, err
	}
	report, err := ask[printed.Restart](ctx, s.head, "restart "+cluster)
	if err != nil {
		return now, err
	}
	for _, load := range report.Loads {
		if load.Way != api.WayLazy {
			return now, fmt.Errorf("guest %s was restored %s: %s", load.Guest, load.Way, load.Reason)
		}
	}
	err = await(ctx, func() error {
		joined, err := s.countJoined(ctx)
		if err == nil && joined-before < work.Count {
			err = fmt.Errorf("the pages of %d guests are joined, want %d", joined-before, work.Count)
		}
		return err
	})
	if err := errors.Join(err, s.awaitContinued(ctx, cluster)); err != nil {
		return now, err
	}
	if now, err = s.countPages(ctx); err == nil && (now.hugeKiB < leastHuge*now.usedKiB || now.usedKiB == 0) {
		err = fmt.Errorf("after a lazy restart, %.0f of %.0f KiB are on huge pages", now.hugeKiB, now.usedKiB)
	}
	return now, err
}

// countJoined returns how often the agents have logged that they have joined the pages of a guest.
func (s *site) countJoined(ctx context.Context) (sum int, _ error) {
	for _, m := range s.machines {
		log, err := m.run(ctx, "journalctl -u fermata-agent -o cat")
		if err != nil {
			return 0, err
		}
		sum += strings.Count(log, "memory is on huge pages")
	}
	return sum, nil
}

// restartOnHugePages shows that a restart without flags is lazy, and keeps both huge pages and the track of writes.
func (s *site) restartOnHugePages(ctx context.Context, cluster string) error {
	now, err := s.restartLazily(ctx, cluster)
	if err != nil {
		return err
	}
	if err := s.head.do(ctx, "fermata checkpoint --mode stop "+cluster); err != nil { // it must not end the tracking
		return err
	}
	taken, err := ask[printed.Checkpoint](ctx, s.head, "checkpoint "+cluster)
	if err != nil {
		return err
	}
	var readKiB float64
	for _, g := range taken.Guests {
		readKiB += float64(g.TakenBytes >> 10)
	}
	fact := fmt.Sprintf("after a lazy restart, %.1f %% of guest memory is on huge pages, and a checkpoint reads %.0f %%",
		100*now.hugeKiB/now.usedKiB, 100*readKiB/now.usedKiB)
	if readKiB >= leastHuge*now.usedKiB {
		return errors.New(fact)
	}
	s.show("%s", fact)
	if err := s.checkpoint(ctx, cluster); err != nil {
		return err
	}
	return s.head.do(ctx, "fermata checkpoint --mode stop --then stop "+cluster)
}

// joinUntracked restarts from the last checkpoint of keepHugePages, after which no writes are tracked.
func (s *site) joinUntracked(ctx context.Context) error {
	now, err := s.restartLazily(ctx, hugeCluster)
	if err != nil {
		return err
	}
	s.show("after one from a checkpoint in stop mode, %.1f %% is on huge pages", 100*now.hugeKiB/now.usedKiB)
	return s.head.do(ctx, "fermata cluster stop "+hugeCluster)
}

// useMemory makes all agents give guests one kind of memory from now on.
func useMemory(kind string) func(*site, context.Context) error {
	return func(s *site, ctx context.Context) error {
		err := s.everywhere(ctx, "sed -i 's/^guest_memory:.*/guest_memory: "+kind+"/' /etc/fermata/agent.yaml\n"+
			"systemctl restart fermata-agent")
		if err != nil {
			return err
		}
		return s.awaitAgents(ctx)
	}
}
