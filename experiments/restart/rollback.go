package main

import (
	"context"
	"errors"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
)

func measureRollback(ctx context.Context, o options, doc *document) error {
	const rewound = 3
	s := series{doc, "rollback", 256}
	prepare := func(x rig) (string, error) {
		s.note("rollback: filling the memory of the guests")
		return x.prepare(ctx, name, s.mib, filled(rewound, s.mib), nil)
	}
	err := withNodes(ctx, o, prepare, func(nodes []*node) error {
		for i := range o.n * len(nodes) { // only one cluster runs at a time
			n := nodes[i%len(nodes)]
			rollback := n.back(name, rewound, api.WayInPlace, "rollback", name, "--from", n.checkpoint)
			// The first rollback verifies the checkpoint, and the second keeps the leaves that the guests change.
			steps := []step{n.do("restart", name), n.arrived(nil), rollback, pause(settle), rollback}
			for range fastTimes {
				steps = append(steps, pause(settle), s.agentTimed(n, armRollback, rollback))
			}
			if err := inOrder(ctx, append(steps, n.do("cluster", "stop", name))...); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && o.other != "" {
		s.atMost(armRollback+", over the other binary", 0.6, s.median(armRollback)/s.median(armRollback+otherBinary))
	}
	return err
}

// agentTimed is timed, and also measures the processor time of the agent.
func (s series) agentTimed(n *node, arm string, f step) step {
	return func(ctx context.Context) error {
		pid, err := n.AgentPID("n1")
		if err != nil {
			return err
		}
		before, err := labrun.CPUTime([]int{pid})
		if err := errors.Join(err, s.timed(arm+n.suffix, f)(ctx)); err != nil {
			return err
		}
		after, err := labrun.CPUTime([]int{pid})
		s.add(arm+n.suffix+processor, "ms", result.Milliseconds(after-before))
		return err
	}
}
