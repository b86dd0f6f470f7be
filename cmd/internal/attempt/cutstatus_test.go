package attempt_test

import (
	"context"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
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
	j := begunJob(t, "fermata-exit 7", (&coordinatorOutage{answer: fault.Unknown}).install)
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
