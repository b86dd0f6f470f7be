package attempt_test

import (
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestRun_FailsIfACheckpointCutsTheLineWithTheStatus(t *testing.T) {
	t.Parallel()
	const line = "fermata-exit 7\n"
	printing := func(text string) func(*attempt.Config) {
		return (&oneChunk{chunk: &api.ConsoleChunk{Data: []byte(text)}}).install
	}
	for _, at := range []int{1, len("fermata"), len("fermata-"), len("fermata-exit ")} {
		t.Run(line[:at], func(t *testing.T) {
			t.Parallel()
			s, output, alone := newSite(t), new(outage), specified("guests: [{name: g1}]")
			j := s.admit(uid, "1", s.nodes[0]).script(alone, printing("ready\n"+line[:at]), func(c *attempt.Config) {
				c.Console = output
			}).running()
			s.await("the first line", output.copied.Load)
			j.warnings <- attempt.Terminate
			_, err := j.wait()
			if err == nil {
				j.epilog(s.nodes...)
				_, err = s.admit(uid, "1", s.nodes[0]).script(alone, printing(line[at:]+"fermata-exit 0\n")).wait()
			}
			wantClass(t, err, fault.NoSpace, "has cut the line with the status")
		})
	}
}
