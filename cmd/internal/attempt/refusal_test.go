package attempt_test

import (
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/fault"
)

func TestRun_UsesTheOtherNodesOfTheJob(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.nodes[0].Inject(coordinatortest.Check, coordinatortest.Refuse(fault.Invalid, "no kernel"))
	s.admit(uid, "1", s.nodes[0], s.nodes[2]).launch(true).running()
	if got := s.nodes[2].Running(cluster); len(got) != len(guests) {
		t.Errorf("the job's second node runs %v, want all guests", got)
	}
}
