package main

import (
	"context"
	"fmt"
	"strings"
)

// kernelTests are the tests that need an older kernel, KSM or swap. A test may not turn the last two on for the
// machine of a developer.
var kernelTests = []struct{ program, test string }{
	{"capture", "TestTracker_TakesWhatKSMHasMerged"},
	{"capture", "TestTracker_SurvivesSwap"},
	{"capture", "TestTracker_TakesWhatWasDiscardedBetweenCuts"},
	{"capture", "TestJoin_KeepsTrackOfWrites"},
	{"capture", "TestJoin_FollowsTheFirstWriteToAHole"},
	{"capture", "TestJoin_ReturnsToAHoleThatWasFirstWrittenDuringACheckpoint"},
	{"ramblock", "TestSteady_RefusesWhatKSMMerges"},
}

func (s *site) testKernel(ctx context.Context) error {
	err := s.each(ctx, func(ctx context.Context, m *machine) error {
		for _, t := range kernelTests {
			out, err := m.run(ctx, fmt.Sprintf("FERMATA_MUST_RUN=all /media/site/%s.test -test.v -test.run '^%s$'",
				t.program, t.test))
			if err != nil {
				return err
			}
			if !strings.Contains(out, "--- PASS: "+t.test+" ") {
				return fmt.Errorf("%s has not run on %s:\n%s", t.test, m.name, out)
			}
		}
		return nil
	})
	if err == nil {
		s.show("no write is missed after the kernel has merged, swapped out or discarded a page")
	}
	return err
}

// withSettings changes the settings of all agents with a sed script, calls use, and changes them back.
func (s *site) withSettings(ctx context.Context, edit string, use func() error) error {
	const restart = "\nsystemctl restart fermata-agent"
	if err := s.everywhere(ctx, "sed -i.before '"+edit+"' /etc/fermata/agent.yaml"+restart); err != nil {
		return err
	}
	if err := s.awaitAgents(ctx); err != nil {
		return err
	}
	if err := use(); err != nil {
		return err
	}
	return s.everywhere(ctx, "mv /etc/fermata/agent.yaml.before /etc/fermata/agent.yaml"+restart)
}

// rollBack takes a live checkpoint of a cluster, rolls it back, and stops it. check must pass on all machines
// before and after.
func (s *site) rollBack(ctx context.Context, cluster, check string) error {
	if err := s.everywhere(ctx, check); err != nil {
		return err
	}
	if err := s.checkpoint(ctx, cluster); err != nil {
		return err
	}
	if err := s.head.do(ctx, "fermata rollback "+cluster); err != nil {
		return err
	}
	if err := s.awaitContinued(ctx, cluster); err != nil {
		return err
	}
	if err := s.everywhere(ctx, check); err != nil {
		return err
	}
	return s.head.do(ctx, "fermata cluster stop "+cluster)
}

// useAnonymousMemory restarts the cluster as a node does whose kernel cannot write-protect shared memory.
func (s *site) useAnonymousMemory(ctx context.Context) error {
	err := s.withSettings(ctx, "s/^guest_memory:.*/guest_memory: anonymous/", func() error {
		if err := s.restart(ctx, ""); err != nil {
			return err
		}
		return s.rollBack(ctx, clusterName, "pgrep -f '[m]emory-backend-ram'")
	})
	if err == nil {
		s.show("with anonymous memory, a restart, a live checkpoint and a rollback lose nothing")
	}
	return err
}

func (s *site) useHugePages(ctx context.Context) error {
	const cluster = "huge"
	if err := s.everywhere(ctx, "sysctl -q vm.nr_hugepages=200"); err != nil {
		return err
	}
	err := s.withSettings(ctx, "s|^memory_dir:.*|memory_dir: /dev/hugepages/fermata|", func() error {
		if err := s.start(ctx, cluster, "huge_pages: true"); err != nil {
			return err
		}
		return s.rollBack(ctx, cluster, `grep -q '^HugetlbPages:\s*[1-9]' /proc/$(pgrep -n -u fermata-qemu qemu)/status`)
	})
	if err != nil {
		return err
	}
	s.show("guests get huge pages, and keep them through a live checkpoint and a rollback")
	return s.everywhere(ctx, "sysctl -q vm.nr_hugepages=0")
}
