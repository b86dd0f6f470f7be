package main

import (
	"context"
	"fmt"
	"strings"
)

// kernelTests are the tests that need KSM or swap. A test may not turn these on for the machine of a developer.
var kernelTests = []struct{ program, test string }{
	{"capture", "TestTracker_TakesWhatKSMHasMerged"},
	{"capture", "TestTracker_SurvivesSwap"},
	{"capture", "TestTracker_TakesWhatWasDiscardedBetweenCuts"},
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

// useAnonymousMemory restarts the cluster as a node does whose kernel cannot write-protect shared memory.
func (s *site) useAnonymousMemory(ctx context.Context) error {
	err := s.everywhere(ctx, `cp /etc/fermata/agent.yaml .
echo 'guest_memory: anonymous' >>/etc/fermata/agent.yaml; systemctl restart fermata-agent`)
	if err != nil {
		return err
	}
	if err := s.restart(ctx, ""); err != nil {
		return err
	}
	if err := s.everywhere(ctx, "pgrep -f '[m]emory-backend-ram'"); err != nil {
		return err
	}
	if err := s.checkpoint(ctx, clusterName); err != nil {
		return err
	}
	if err := s.head.do(ctx, "fermata rollback "+clusterName); err != nil {
		return err
	}
	if err := s.awaitContinued(ctx, clusterName); err != nil {
		return err
	}
	s.show("with anonymous memory, a restart, a live checkpoint and a rollback lose nothing")
	if err := s.head.do(ctx, "fermata cluster stop "+clusterName); err != nil {
		return err
	}
	return s.everywhere(ctx, "cp agent.yaml /etc/fermata; systemctl restart fermata-agent")
}
