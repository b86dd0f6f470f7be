package attempt_test

import (
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
)

// The coordinator may miss the guests before it has heard that the job has left their node.
func TestRun_PausesIfItsGuestsAreMissedBeforeItsAnchor(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0])
	j.script(intercepted{cluster: func(c *api.Cluster) {
		j.epilog(j.nodes...)
		c.Recovery = &api.RecoveryStatus{Phase: "abandoned", Failure: "guest g1 no longer exists on node n1"}
	}}.install)
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused {
		t.Errorf("ended with %+v and %v, want a pause", result, err)
	}
}
