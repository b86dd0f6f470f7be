package coordinator_test

import (
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The first agents have no CheckGuests. The text is that of grpc.Server for a method that it does not know.
func TestRollback_NamesAnAgentThatIsTooOld(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.taken("web", 1)
	unknown := coordinatortest.Refuse(fault.Invalid, "unknown method CheckGuests for service fermata.v1.Node")
	l.agents["n2"].Inject(coordinatortest.Check, unknown)
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	wantFault(t, err, fault.Invalid, "n2", "upgrade all agents")
	if n := l.runningGuests("web"); n != 2 {
		t.Errorf("%d guests run, want 2", n)
	}
}
