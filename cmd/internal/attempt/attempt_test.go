package attempt_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func wantClass(t *testing.T, err error, class fault.Class, text string) {
	t.Helper()
	if fault.ClassOf(err) != class || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v of class %v, want class %v and %q", err, fault.ClassOf(err), class, text)
	}
}

func TestRun_SavesBeforeTheTimeIsOver(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	must(t, j.checkpoint()) // from now on the cost model needs no guess
	j.locked(func() { j.end = time.Now().Add(patience + 10*time.Second) })
	j.warnings <- attempt.Continued
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || !j.said("took") || len(s.epochs()) > 0 {
		t.Errorf("ended with %+v and %v, want a pause after a checkpoint, and no guests", result, err)
	}
}

func TestRun_KeepsTryingAfterAWarningOfAnUnknownEnd(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	for range 5 {
		s.nodes[0].Inject(coordinatortest.Prepare, coordinatortest.Refuse(fault.NoSpace, "full"))
	}
	j.warnings <- attempt.Walltime
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || !j.said("took") {
		t.Errorf("ended with %+v and %v, want a pause after a checkpoint", result, err)
	}
}

func TestRun_AttemptThatSavesNothingIsStuck(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	first := s.admit(uid, "1", s.nodes[0]).launch(true).running() // waits until the site is up
	first.kill()
	first.epilog(s.nodes...)
	j := s.admit(uid, "1", s.nodes[0])
	j.patience = 0
	j.launch(true).running()
	for range 3 {
		s.nodes[0].Inject(coordinatortest.Prepare, coordinatortest.Refuse(fault.NoSpace, "full"))
	}
	j.warnings <- attempt.Walltime
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Stuck {
		t.Errorf("ended with %+v and %v, want it stuck", result, err)
	}
}

func TestRun_FreshGivesUpCheckpoints(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i, fresh := range []bool{true, true, false} { // the third must not find the checkpoint of the first
		j := s.admit(uid, "1", s.nodes[i]).launch(fresh).running()
		if steps := s.work(); !slices.Equal(steps, []uint64{0, 0}) {
			t.Fatalf("attempt %d goes on at steps %v", i+1, steps)
		}
		if s.setWork(7); i == 0 {
			must(t, j.checkpoint())
		}
		j.kill()
		j.epilog(s.nodes...)
	}
}

func TestRun_GuestsEndAlthoughTheFirstStopFails(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	s.nodes[0].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.Internal, "not now"))
	j.warnings <- attempt.Lost
	s.await("the guests end", func() bool { return len(s.epochs()) == 0 })
}

func TestRun_PausesWhenItsAnchorHasEnded(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	j.epilog(j.nodes...)
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused {
		t.Errorf("ended with %+v and %v, want a pause", result, err)
	}
}

func TestRun_RefusesAKeyThatIsInUse(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	first := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	_, err := s.admit(uid, "2", s.nodes[1]).launch(true).wait()
	wantClass(t, err, fault.Exists, "job 1 of user 1000 runs")
	must(t, first.checkpoint())
}

func TestGuard_OnlyThePresentAttemptHasTheCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	old := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	old.kill() // but its node still reports it
	present := s.admit(uid, "1", s.nodes[1]).launch(false).running()
	for _, j := range []*job{s.admit(uid+1, "2", s.nodes[1]), s.admit(uid, "3", s.nodes[1])} {
		wantClass(t, j.checkpoint(), fault.Denied, "does not have that cluster")
		must(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
			list, err := c.ListClusters(ctx, &api.ListClustersRequest{})
			if len(list.GetClusters()) > 0 {
				t.Errorf("%s sees %v", j.Text(), list)
			}
			return err
		}))
	}
	wantClass(t, old.checkpoint(), fault.Denied, "does not have that cluster")
	wantClass(t, present.call(func(ctx context.Context, c api.OperatorClient) error {
		_, err := c.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: cluster})
		return err
	}), fault.Denied, "only operators")
	must(t, present.checkpoint())
}
