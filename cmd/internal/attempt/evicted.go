package attempt

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// errEvicted says that a node of the job leaves, and that the coordinator has saved and stopped the cluster.
var errEvicted = errors.New("a node of the job leaves")

// isEvicted asks the coordinator about that. Without an answer the job fails, so it waits even for a busy one.
func (a *attempt) isEvicted(ctx context.Context) bool {
	a.lookWithin(ctx, callBudget)
	return a.waitsWith != ""
}

// evicted returns the result of an attempt whose cluster was saved. The job has to requeue itself.
func (a *attempt) evicted(ctx context.Context, w *watcher) Result {
	a.hurry()
	a.look(ctx)
	a.Notice("%v, so the guests were saved as %s and stopped", errEvicted, cmp.Or(a.waitsWith, "a checkpoint"))
	a.saved, a.fate, a.terminated = true, stopped, time.Now() // the node waits only 30 s for the job
	a.awaitBacklog(ctx, w)
	result := a.paused(Walltime, w)
	result.Evicted = true
	return result
}
