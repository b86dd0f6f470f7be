package attempt_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

var alone = specified("guests: [{name: g1}]")

func printing(text string) func(*attempt.Config) {
	return (&oneChunk{chunk: &api.ConsoleChunk{Data: []byte(text)}}).install
}

func TestRun_FailsIfACheckpointCutsTheLineWithTheStatus(t *testing.T) {
	t.Parallel()
	const line = "fermata-exit 7\n"
	for _, at := range []int{1, len("fermata"), len("fermata-"), len("fermata-exit ")} {
		t.Run(line[:at], func(t *testing.T) {
			t.Parallel()
			j := begunJob(t, line[:at])
			j.warnings <- attempt.Terminate
			_, err := j.wait()
			if err == nil {
				j.epilog(j.nodes...)
				_, err = j.site.admit(uid, "1", j.nodes[0]).script(alone, printing(line[at:]+"fermata-exit 0\n")).wait()
			}
			wantClass(t, err, fault.NoSpace, "has cut the line with the status")
		})
	}
}

// begunJob returns a job whose only guest has printed a line, and then the text.
func begunJob(t *testing.T, text string, changes ...func(*attempt.Config)) *job {
	t.Helper()
	s, output := newSite(t), new(outage)
	changes = append(changes, alone, printing("ready\n"+text), func(c *attempt.Config) {
		c.Console = output
	})
	j := s.admit(uid, "1", s.nodes[0]).script(changes...).running()
	s.await("the first line", output.copied.Load)
	return j
}

func TestRun_FailsIfTheEndOfTheLineWithTheStatusIsCutOff(t *testing.T) {
	t.Parallel()
	j := begunJob(t, "fermata-exit 7", new(vanishing).install)
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "has cut the line with the status")
}

func TestRun_FailsIfAGuestIsReplacedWithinTheLineWithItsStatus(t *testing.T) {
	t.Parallel()
	j := begunJob(t, "fermata-ex")
	must(t, j.checkpoint())
	_ = j.call(func(ctx context.Context, c api.OperatorClient) error { // the job may end before the answer
		_, err := remote.Request(c.Restart, &api.RestartRequest{Cluster: cluster, Rollback: true}).Await(ctx, nil)
		return err
	})
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "has cut the line with the status")
}

func TestRun_AcceptsAStatusWhileGuestsAreStillPrintingIt(t *testing.T) {
	t.Parallel()
	s, consoles := newSite(t), oneChunk{
		chunk: &api.ConsoleChunk{Data: []byte("fermata-exit 0\nfermata-ex")},
		late:  func() (*api.ConsoleChunk, error) { return &api.ConsoleChunk{Data: []byte("fermata-ex")}, nil },
	}
	if result, err := s.admit(uid, "1", s.nodes[0]).script(consoles.install).wait(); err != nil || result.Status != 0 {
		t.Errorf("the job has ended with %+v and %v", result, err)
	}
}

// racingStatuses lets the first guest print status 0 during the last checkpoint, which cuts the status of the second.
// The job learns of that checkpoint only when its watcher has seen the stopped cluster.
type racingStatuses struct {
	attempt.Conn
	asked *atomic.Bool
	looks *atomic.Int32 // at the stopped cluster
}

func (r racingStatuses) Console(
	_ context.Context, req *api.ConsoleRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetOffset() > 0 || !r.asked.Load() {
		return &oneChunk{}, nil
	}
	printed := map[string]string{guests[0]: "fermata-exit 0\n", guests[1]: "fermata-exit "}
	return &oneChunk{chunk: &api.ConsoleChunk{Data: []byte(printed[req.GetGuest()])}}, nil
}

func (r racingStatuses) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	c, err := r.Conn.GetCluster(ctx, req, options...)
	if c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED {
		r.looks.Add(1)
	}
	return c, err
}

func (r racingStatuses) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	r.asked.Store(true)
	return alteringConn{r.Conn, func(*api.Event) error {
		return wait.Until(ctx, time.Millisecond, func() (bool, error) { return r.looks.Load() > 2, nil })
	}}.TakeCheckpoint(ctx, req, options...)
}

func TestRun_FailsIfACheckpointCutsAStatusAfterAnotherGuestHasSucceeded(t *testing.T) {
	t.Parallel()
	s, asked, looks := newSite(t), new(atomic.Bool), new(atomic.Int32)
	race := through(func(conn attempt.Conn) attempt.Conn { return racingStatuses{conn, asked, looks} })
	j := s.admit(uid, "1", s.nodes[0]).script(race).running()
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "has cut the line with the status of guest g2")
}
