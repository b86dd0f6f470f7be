package attempt_test

import (
	"context"
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestGuard_ConcealsTheClustersOfOtherUsers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const complaint = "a pack of job-1001-secret is in the way of job-1000-sim"
	const shown = "a pack of (cluster of another user) is in the way of job-1000-sim"
	for range 100 {
		s.nodes[0].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, complaint))
	}
	j := s.admit(uid, "1", s.nodes[0]).script(every("1s")).running()
	s.await("the job reports the failure", func() bool { return j.mentions("a pack of") })
	if !j.mentions(shown) {
		t.Error("the schedule's reason names the other cluster")
	}
	wantClass(t, j.checkpoint(), fault.NoSpace, shown)
	must(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		entries, err := c.ReadHistory(ctx, &api.ReadHistoryRequest{Cluster: cluster})
		must(t, err)
		var all string
		for reply, err := entries.Recv(); err == nil; reply, err = entries.Recv() {
			all += reply.String()
		}
		if strings.Contains(all, "secret") || !strings.Contains(all, shown) {
			t.Errorf("the job reads this history: %s", all)
		}
		return nil
	}))
}
