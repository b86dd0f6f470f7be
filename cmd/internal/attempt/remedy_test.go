package attempt_test

import (
	"strings"
	"testing"

	"fermata/protocol/api"
)

// Nobody can start the cluster of a job, so no message may advise that.
func TestCheckpoint_OfEndedGuestsAdvisesAFreshJob(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	alive := intercepted{cluster: func(c *api.Cluster) { // so that the job does not end
		for _, g := range c.GetGuests() {
			g.State, g.Ending = api.GuestState_GUEST_STATE_RUNNING, api.GuestEnding_GUEST_ENDING_UNSPECIFIED
		}
	}}
	j := s.admit(uid, "1", s.nodes[0]).script(alive.install).running()
	for _, g := range guests {
		s.nodes[0].EndAs(cluster, g, "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	}
	var err error
	s.await("the coordinator gives advice", func() bool {
		err = j.checkpoint()
		return err != nil && strings.Contains(err.Error(), "afresh")
	})
	if !strings.Contains(err.Error(), "a new job with --fresh") {
		t.Errorf("error %v, want advice that a job can follow", err)
	}
}
