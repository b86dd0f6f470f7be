package job

import (
	"context"
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/schedule"
	"fermata/coordinator/store"
)

// A date can be wrong by years, at the end of an attempt or later. So no date decides when checkpoints expire. Leaders
// measure the wait on their monotonic clocks, and add it up in the cluster's record.

// countsPerExpiry is how often a wait is recorded at most. The time since the last count is lost with the leader.
const countsPerExpiry = 240

// expire gives up the checkpoints of a cluster that no job has had for Expiry. It returns how long to pause before
// the next call.
func (j *Jobs) expire(ctx context.Context, c store.Cluster) (pause time.Duration, err error) {
	uncounted := j.Clock.Since(j.waits.since(c.Name, j.Clock.Now()))
	left := j.Expiry - c.Job.Waited - uncounted
	step := max(j.Expiry/countsPerExpiry, time.Minute)
	step += time.Duration(schedule.Phase(c.Name) * float64(step)) // or a new leader would write all records at once
	switch {
	case left <= 0:
		return 0, j.release(ctx, c, true)
	case uncounted < step:
		return min(left, step-uncounted), nil
	}
	j.waits.restart(c.Name, j.Clock.Now()) // first, so that no time counts twice
	count := life.CountAbsence{Attempt: c.Job.API(), Total: c.Job.Waited + uncounted}
	return 0, j.update(ctx, c.Name, life.Change(count))
}

// waits knows since when the wait of each cluster is missing from its record. The zero value is ready for use.
//
// Concurrency: safe for use by several goroutines.
type waits struct {
	byCluster sync.Map // of time.Time
}

// since returns that time, which is now for a cluster that it does not know yet.
func (w *waits) since(cluster string, now time.Time) time.Time {
	begun, _ := w.byCluster.LoadOrStore(cluster, now)
	return begun.(time.Time)
}

func (w *waits) restart(cluster string, now time.Time) { w.byCluster.Store(cluster, now) }

func (w *waits) forget(cluster string) { w.byCluster.Delete(cluster) }
