package attempt_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	jobs "fermata/coordinator/job"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// checkpoints returns the number of the cluster's checkpoints.
func (j *job) checkpoints() (n int) {
	must(j.site.t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		list, err := c.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: cluster})
		n = len(list.GetCheckpoints())
		return err
	}))
	return n
}

func TestLimits_FreshStartsDoNotEvadeThem(t *testing.T) {
	t.Parallel()
	s := limitedSite(t, jobs.Limits{Checkpoints: 2})
	keepMany := specified("guests: [{name: g1}]\npolicies: {checkpoint: {every: never, keep: {last: 100}}}")
	for _, id := range []string{"1", "2", "3"} {
		j := s.admit(uid, id, s.nodes[0]).script(keepMany, freshOnce).running()
		for range 2 {
			must(t, j.checkpoint())
		}
		if n := j.checkpoints(); n > 3 {
			t.Fatalf("job %s has %d checkpoints, want at most one more than the limit", id, n)
		}
		j.kill()
		j.epilog(j.nodes...)
	}
}

func TestTend_DeletesADamagedCheckpointOfAFinishedJob(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script().running()
	must(t, j.checkpoint())
	manifests, err := filepath.Glob(filepath.Join(s.config.Repository.Dir, "clusters", cluster, "*.outcome"))
	must(t, err)
	must(t, os.Truncate(manifests[0], 20))
	finish(j)
}

// mute is a connection on which a job cannot end its attempt.
type mute struct{ attempt.Conn }

func (mute) EndAttempt(context.Context, *api.EndAttemptRequest, ...grpc.CallOption) (*api.EndAttemptReply, error) {
	return nil, fault.New(fault.Denied, "no")
}

func TestRun_KeepsCheckpointsIfItsEndIsNotRecorded(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	muted := through(func(conn attempt.Conn) attempt.Conn { return mute{conn} })
	j := s.admit(uid, "1", s.nodes[0]).script(muted).running()
	s.setWork(7)
	must(t, j.checkpoint())
	for _, g := range guests {
		s.nodes[0].EndAs(cluster, g, "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	}
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Finished || !j.mentions("--fresh") {
		t.Fatalf("the job has ended with %+v and %v, want success and a warning", result, err)
	}
	j.epilog(j.nodes...)
	next := s.admit(uid, "2", s.nodes[1]).script().running()
	s.wantStep(7)
	next.preempt()
	s.admit(uid, "3", s.nodes[2]).script(freshOnce).running()
	s.wantStep(0)
}
