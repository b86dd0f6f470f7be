package coordinator_test

import (
	"context"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestDrainCheckpoint_ReportsNoDamageAfterARollbackPastIt(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.useTiers()
	c := l.ready(0)
	stable := c.taken("web", 1)[0]
	c.mustTransient("web")
	freed, ended := make(chan struct{}), make(chan error, 1)
	for _, node := range []string{"n1", "n2", "n1", "n2"} { // each holds two parts
		l.agents[node].Inject(coordinatortest.Drain, func(context.Context, func() error) error {
			<-freed
			return fault.New(fault.Corrupt, "a pack is gone")
		})
	}
	go func() {
		_, err := follow(c.DrainCheckpoint(t.Context(), &api.DrainCheckpointRequest{Cluster: "web"}))
		ended <- err
	}()
	l.await("the drain", func() bool { return l.agents["n1"].Calls(coordinatortest.Drain) > 0 })
	_, err := c.restart(&api.RestartRequest{Cluster: "web", From: stable.GetId(), Rollback: true})
	if close(freed); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; fault.ClassOf(err) != fault.Aborted {
		t.Errorf("%v; want the class aborted", err)
	}
}
