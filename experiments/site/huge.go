package main

import (
	"context"
	"fmt"
	"slices"

	"fermata/experiments/printed"
)

const (
	hugeRounds = 10
	// mostFaults bounds the nested faults for each 2 MiB that a guest writes to between two checkpoints.
	mostFaults = 4
	leastHuge  = 0.95
)

var (
	countingHuge = step{"counting huge pages and nested faults", true, (*site).keepHugePages}
	hugeSteps    = append(slices.Clone(steps[:3]), countingHuge) // after those that install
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
	const cluster = "chunks"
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
	return nil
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
