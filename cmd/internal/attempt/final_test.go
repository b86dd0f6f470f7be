package attempt_test

import (
	"context"
	"sync/atomic"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
)

func staying(c *attempt.Config) { c.Stay = true }

// pausedAt returns a flag that is set if the node's guests are paused when it gets the next call of a kind.
func (n *node) pausedAt(call coordinatortest.Call) *atomic.Bool {
	paused := new(atomic.Bool)
	n.Inject(call, func(_ context.Context, work func() error) error {
		paused.Store(n.Paused(cluster))
		return work()
	})
	return paused
}

func TestRun_LastCheckpointIsFinal(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.nodes[0]
	for _, why := range []attempt.Warning{attempt.Walltime, attempt.Terminate} {
		j := s.admit(uid, "1", n).script().running()
		paused := n.pausedAt(coordinatortest.Destroy)
		j.warnings <- why
		result, err := j.wait()
		if err != nil || result != (attempt.Result{Outcome: attempt.Paused, Interrupted: why == attempt.Terminate}) {
			t.Fatalf("warning %d: the attempt has ended with %+v and %v, want a pause", why, result, err)
		}
		if !j.said("took") || !paused.Load() || j.mentions("not final") {
			t.Errorf("warning %d: the guests have run between the last checkpoint and their end", why)
		}
		j.epilog(n)
	}
}

func TestRun_JobThatIgnoresItsTimeLimitRunsOnUntilItIsTerminated(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.nodes[0]
	j := s.admit(uid, "1", n).script(staying).running()
	j.warnings <- attempt.Walltime
	s.await("the checkpoint", func() bool { return j.said("took") || j.ended() })
	if len(n.Running(cluster)) != len(guests) || n.Paused(cluster) || j.ended() {
		t.Fatalf("the guests %v are left, paused: %t; want all to run", n.Running(cluster), n.Paused(cluster))
	}
	paused := n.pausedAt(coordinatortest.Destroy)
	if j.preempt(); !paused.Load() {
		t.Error("the guests have run between the last checkpoint and their end")
	}
}
