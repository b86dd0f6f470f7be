package rounds_test

import (
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/deploy"
	"fermata/coordinator/rounds"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// other creates a second cluster on the rig's agent and returns a round for it.
func (f *rig) other(t *testing.T, b *book) rounds.Job {
	t.Helper()
	inc := deploy.Incarnation{Cluster: "d", Epoch: 1, Fence: f.job.Fence}
	parts := []deploy.Part{{Node: f.job.Members[0], Guests: []*api.GuestSpec{{Name: "a", MemoryBytes: 1 << 20}}}}
	if _, err := f.deployer.Create(t.Context(), inc, parts, func(*api.Event) {}); err != nil {
		t.Fatal(err)
	}
	if err := f.deployer.Release(t.Context(), inc, f.job.Members); err != nil {
		t.Fatal(err)
	}
	job := f.job
	job.Round, job.Store, job.Outcome = round.ID{Cluster: "d", Epoch: 2}, b, b
	return job
}

// TestRun_KeepsNodesAliveThatWaitToWrite: a node that waits for its turn to write must be told
// repeatedly that its round continues.
func TestRun_KeepsNodesAliveThatWaitToWrite(t *testing.T) {
	f := newRigWith(t, &book{}, rounds.Config{Writers: 1, KeepAlive: 5 * time.Millisecond})
	second := f.other(t, &book{})
	arrived, goOn := make(chan struct{}), make(chan struct{})
	f.agent.Inject(coordinatortest.Persist, coordinatortest.Park(arrived, goOn))
	first := make(chan error, 1)
	go func() { first <- f.driver.Run(t.Context(), t.Context(), f.job) }()
	<-arrived // the first round writes, so the second one has to wait
	waits := make(chan error, 1)
	go func() { waits <- f.driver.Run(t.Context(), t.Context(), second) }()
	deadline := time.Now().Add(20 * time.Second)
	for f.agent.Calls(coordinatortest.Cut) < 10 {
		select {
		case err := <-waits:
			t.Fatalf("the waiting round has ended: %v", err)
		case <-time.After(time.Millisecond):
		}
		if time.Now().After(deadline) {
			t.Fatalf("the waiting node got only %d calls that keep it alive", f.agent.Calls(coordinatortest.Cut))
		}
	}
	close(goOn)
	for what, end := range map[string]chan error{"that wrote": first, "that waited": waits} {
		if err := <-end; err != nil {
			t.Errorf("the round %s: %v", what, err)
		}
	}
}
