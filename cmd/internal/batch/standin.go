package batch

import (
	"context"
	"errors"
	"time"

	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/nodeagent/admission"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// The shell of a batch script dies of the SIGTERM that ends its job, unless it has a trap or has been replaced by exec.
// Slurm then kills all processes of that script at once, and so the one that leads the attempt. The anchors are a step
// of their own, and have until KillWait.

const (
	// standInPatience is how long an anchor tries to begin the last checkpoint.
	standInPatience = 20 * time.Second
	// reachBudget bounds one try to reach a coordinator, which may have died with the leading process.
	reachBudget = 3 * time.Second
)

// standIn takes the last checkpoint of a job that is being terminated, if the process that leads it ends without that.
// own is nil in an installation.
func (a anchor) standIn(ctx context.Context, jobs admission.Dir, lock admission.Lock, own *private.Node) {
	if wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { return !lock.Led(), nil }) != nil {
		return
	}
	job, err := jobs.Find(a.id)
	if err != nil {
		return
	}
	var revived *private.Site
	pace := retryable.Pace{Pause: 100 * time.Millisecond, Patience: standInPatience}
	err = retryable.JobRescue.Retry(ctx, pace, func() (err error) {
		if own != nil && revived == nil && !own.CoordinatorListens(ctx) {
			if revived, err = own.Revive(ctx); err != nil {
				return err
			}
		}
		return saveAndStop(ctx, remote.JobTarget(job))
	})
	if revived != nil {
		err = errors.Join(err, revived.Stop(ctx, false), revived.Leave(ctx))
	}
	if err != nil && fault.ClassOf(err) != fault.Denied {
		a.env.Notice("the last checkpoint has failed: %v", err)
	}
}

// saveAndStop does nothing if the attempt has given its cluster back.
func saveAndStop(ctx context.Context, target remote.Target) error {
	reaching, cancel := context.WithTimeout(ctx, reachBudget)
	defer cancel()
	conn, err := remote.Dial(reaching, target)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // its calls have ended
	own, err := conn.ListClusters(ctx, &api.ListClustersRequest{})
	if err != nil || len(own.GetClusters()) == 0 {
		return err
	}
	req := &api.CheckpointRequest{Cluster: own.Clusters[0].GetName(), ThenStop: true}
	_, err = remote.Request(conn.TakeCheckpoint, req).Await(ctx, nil)
	return err
}
