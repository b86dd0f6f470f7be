package coordinator_test

import (
	"testing"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
)

// A display would otherwise show the check as unfinished for as long as lazy memory loads.
func TestRestart_CompletesTheNumbersOfItsCheck(t *testing.T) {
	c := newRig(t, "n1").ready(0)
	c.running("web", "g1")
	c.mustCheckpoint("web")
	stream, err := c.Restart(t.Context(), &api.RestartRequest{Cluster: "web", Rollback: true})
	var e, last *api.Event
	for err == nil && e.GetResult() == nil {
		if e, err = stream.Recv(); e.GetStep() == deploy.StepCheck && e.GetTotalBytes() > 0 {
			last = e
		}
	}
	if err != nil || last == nil || last.GetDoneBytes() != last.GetTotalBytes() {
		t.Errorf("the last numbers of the check are %v (%v), want complete ones", last, err)
	}
}
