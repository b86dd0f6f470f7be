package operation

import (
	"context"
	"testing"

	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A repeated request waits for the first one and is cancelled together with it.
func TestCancelCheckpoint_ReachesEveryRequestOfTheCluster(t *testing.T) {
	r := newRunner(t)
	// running returns the context of an operation that lasts until the test ends.
	running := func(kind, cluster, by string) context.Context {
		begun := make(chan context.Context)
		go r.History.Run(t.Context(), &api.Operation{Kind: kind, Cluster: cluster, By: by}, func(ctx context.Context) (history.Result, error) {
			begun <- ctx
			<-t.Context().Done()
			return history.Result{}, nil
		})
		return <-begun
	}
	spared := map[string]context.Context{
		"a restart":                    running(history.Restart, "web", ""),
		"an automatic checkpoint":      running(history.Checkpoint, "web", history.Automatic),
		"another cluster's checkpoint": running(history.Checkpoint, "db", ""),
	}
	if err := r.CancelCheckpoint("web"); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("CancelCheckpoint without a request: %v, want not-found", err)
	}
	first, repeated := running(history.Checkpoint, "web", ""), running(history.Checkpoint, "web", "")
	if err := r.CancelCheckpoint("web"); err != nil || first.Err() == nil || repeated.Err() == nil {
		t.Errorf("CancelCheckpoint: %v; first request: %v, repeated request: %v; want both cancelled", err, first.Err(), repeated.Err())
	}
	for what, ctx := range spared {
		if ctx.Err() != nil {
			t.Errorf("%s was cancelled", what)
		}
	}
}
