// Package job gives clusters to batch jobs. A job runs in attempts: each launch after a requeue is a new one. An
// attempt takes the cluster with its key, continues it from the newest checkpoint on its own nodes, and gives it
// back. protocol/RESTART.md has the rules and their reasons.
//
// Invariants:
//
//  1. At most one attempt has a cluster, and only it may command the cluster (guard.go).
//  2. The attempt changes only while the cluster is claimed, so never during an operation.
//  3. Guests of an attempt that has ended are stopped without a command (tend.go).
package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Jobs serves the jobs of one term. All fields are required, and immutable.
//
// Concurrency: safe for use by several goroutines.
type Jobs struct {
	Guard
	Term       *term.Term
	Nodes      *inventory.Registry
	Operations *operation.Runner
	Archive    *archive.Archive
	Status     *status.Reader
	History    *history.History
	Clock      clockwork.Clock
	Expiry     time.Duration        // after which a cluster that no job has is deleted
	Wake       func(cluster string) // makes the keeper call Tend
}

// BeginAttempt gives the calling job its cluster and lets it run. It may be repeated.
func (j *Jobs) BeginAttempt(ctx context.Context, req *api.BeginAttemptRequest, p operation.Progress) (*api.Event, error) {
	caller, err := j.caller(ctx, nil)
	if err != nil {
		return nil, err
	}
	s, err := specOf(caller, req)
	if err != nil {
		return nil, err
	}
	seen, err := j.Nodes.Inventory(ctx)
	if err != nil {
		return nil, err
	}
	if n := hosts(seen.Usable(), caller); n < int(req.GetNodes()) {
		return nil, fault.New(fault.Unavailable, "the agents of only %d of the job's %d nodes answer", n, req.GetNodes())
	}
	c, err := j.take(ctx, s, caller, seen, req.GetFresh())
	if err != nil {
		return nil, err
	}
	if c.Since > c.Job.After && c.State == api.ClusterState_CLUSTER_STATE_RUNNING { // an answer was lost
		shown, err := j.Status.Cluster(ctx, c.Name)
		return &api.Event{Result: &api.Event_Cluster{Cluster: shown}}, err
	}
	ctx = operation.Provided(ctx, heldBy(caller))
	// An earlier attempt may have left guests. They must take no checkpoint while the next steps choose one.
	if !atRest(c) {
		if _, err := j.Operations.Stop(ctx, &api.StopClusterRequest{Name: c.Name}, p); err != nil {
			return nil, fault.Wrap(fault.Unavailable, err, "stop the guests of an earlier attempt") // a repetition goes on
		}
	}
	epochs, err := j.Archive.Epochs(ctx, c.Name)
	if err != nil {
		return nil, fault.Wrap(fault.Unavailable, err, "look for checkpoints")
	}
	newest := slices.Max(append(epochs, 0))
	if c.Job.Void || newest < max(c.Job.Oldest, 1) {
		return j.boot(ctx, c, s, newest, p)
	}
	return j.resume(ctx, c, s, p)
}

// hosts returns how many of the nodes report an attempt.
func hosts(nodes []*inventory.Node, attempt *api.Job) (n int) {
	for _, v := range nodes {
		if v.Info.Hosts(attempt) {
			n++
		}
	}
	return n
}

// take makes caller the attempt that has the cluster of s, and returns the cluster's record.
func (j *Jobs) take(ctx context.Context, s *spec.Spec, caller *api.Job, seen inventory.Nodes, fresh bool) (store.Cluster, error) {
	had, err := j.find(ctx, caller.GetUid(), func(holder store.Job) bool { return holder.Is(caller) })
	switch {
	case err != nil:
		return had, err
	case had.Name == s.Name:
		return had, heldBy(caller)(had.Job)
	case had.Name != "":
		return had, fault.New(fault.Denied, "%s has cluster %s already, and cannot have two", caller.Text(), had.Name)
	}
	change := func(c *store.Cluster) error {
		if c.Job.Is(caller) { // the write is being repeated
			return nil
		}
		if err := mayTake(*c, caller, seen); err != nil {
			return err
		}
		c.Job = store.Job{UID: caller.Uid, ID: caller.Id, Attempt: caller.Attempt, After: c.Epoch, Void: c.Job.Void || fresh, Oldest: c.Job.Oldest}
		return nil
	}
	// Try it before the claim, so that an automatic checkpoint does not give way in vain.
	if c, err := j.Store.Outline(ctx, s.Name); err == nil {
		if err := change(&c); err != nil {
			return c, err
		}
	}
	release, err := j.Term.Claim(ctx, s.Name, term.Work{Text: "beginning of " + caller.Text()})
	if err != nil {
		return had, err
	}
	defer release()
	if err = j.update(ctx, s.Name, change); errors.Is(err, store.ErrNotFound) {
		c := store.Cluster{Name: s.Name, Created: j.Clock.Now(), State: api.ClusterState_CLUSTER_STATE_STOPPED}
		c.Job = store.Job{UID: caller.Uid, ID: caller.Id, Attempt: caller.Attempt, Void: fresh}
		if c.Spec, err = s.Encode(); err == nil {
			err = j.Store.CreateCluster(ctx, j.Term.Fence(), c)
		}
	}
	if err != nil {
		return had, err
	}
	return j.Store.Cluster(ctx, s.Name)
}

// mayTake decides whether an attempt may take a cluster from the one that had it last.
func mayTake(c store.Cluster, caller *api.Job, seen inventory.Nodes) error {
	holder := c.Job.API()
	switch {
	case holder.GetUid() != caller.Uid:
		return fault.New(fault.Denied, "cluster %s does not belong to user %d", c.Name, caller.Uid)
	case holder.Same(caller) && holder.Attempt > caller.Attempt:
		return fault.New(fault.Denied, "a later attempt of %s has taken cluster %s", caller.Text(), c.Name)
	case holder.Same(caller) || !c.Job.Runs():
		return nil
	case slices.ContainsFunc(seen, func(v *inventory.Node) bool { return v.Alive && v.Info.Hosts(holder) }):
		return fault.WithHint(fault.New(fault.Exists, "%s runs cluster %s", holder.Text(), c.Name), "wait for that job, or choose another key")
	}
	return nil
}

// resume restarts a cluster from its newest checkpoint, with the policies of s.
func (j *Jobs) resume(ctx context.Context, c store.Cluster, s *spec.Spec, p operation.Progress) (*api.Event, error) {
	err := j.update(ctx, c.Name, func(now *store.Cluster) error {
		was, err := spec.Stored(now.Name, now.Spec)
		if err != nil {
			return err
		}
		if spec.SameMachines(s, was) != nil {
			return fault.WithHint(fault.New(fault.Mismatch, "the checkpoints of cluster %s have other machines than this specification", c.Name),
				"choose another key, or add --fresh to give them up")
		}
		was.Policies.Inherit(s.Policies)
		now.Spec, err = was.Encode()
		return errors.Join(heldBy(c.Job.API())(now.Job), err)
	})
	if err != nil {
		return nil, err
	}
	return j.Operations.Resume(ctx, c.Name, c.Job.Oldest, p)
}

// boot gives up the checkpoints of a cluster, of which newest is the last, and starts it with the specification s.
func (j *Jobs) boot(ctx context.Context, c store.Cluster, s *spec.Spec, newest uint64, p operation.Progress) (*api.Event, error) {
	err := j.update(ctx, c.Name, func(now *store.Cluster) (err error) {
		now.Job.Void, now.Job.Oldest, now.Checkpoints = false, max(newest, now.Epoch)+1, store.Checkpoints{}
		now.Spec, err = s.Encode()
		return errors.Join(heldBy(c.Job.API())(now.Job), err)
	})
	if err != nil {
		return nil, err
	}
	return j.Operations.Start(ctx, &api.StartClusterRequest{Name: c.Name}, p)
}

// atRest reports whether a cluster was stopped, as far as its nodes have answered.
func atRest(c store.Cluster) bool {
	return !c.ShouldRun() && (c.State == api.ClusterState_CLUSTER_STATE_STOPPED || c.State == api.ClusterState_CLUSTER_STATE_BROKEN)
}

// EndAttempt ends the attempt of the calling job, and waits until its guests have been stopped. It may be repeated.
func (j *Jobs) EndAttempt(ctx context.Context, finished bool) error {
	caller, err := j.caller(ctx, nil)
	if err != nil {
		return err
	}
	c, err := j.find(ctx, caller.GetUid(), func(holder store.Job) bool { return holder.Is(caller) })
	if err != nil || c.Name == "" {
		return err
	}
	if err := j.release(ctx, c, finished); err != nil {
		return err
	}
	return wait.Until(ctx, inventory.Pause, func() (bool, error) {
		now, err := j.Store.Outline(ctx, c.Name)
		if errors.Is(err, store.ErrNotFound) {
			return true, nil
		}
		return atRest(now) || !now.Job.Is(caller), err
	})
}

// EndJob ends the attempts of a job that began no later than that of req, and returns the name of its cluster.
func (j *Jobs) EndJob(ctx context.Context, req *api.EndJobRequest) (cluster string, err error) {
	job := req.GetJob()
	c, err := j.find(ctx, job.GetUid(), func(holder store.Job) bool { return holder.API().Same(job) && holder.Attempt <= job.GetAttempt() })
	switch {
	case err != nil:
	case c.Name == "":
		err = fault.New(fault.NotFound, "%s has no cluster", job.Text())
	case !req.GetDryRun():
		err = j.release(ctx, c, false)
	}
	return c.Name, err
}

// release records that the attempt in c has ended, unless another one has taken the cluster since.
func (j *Jobs) release(ctx context.Context, c store.Cluster, void bool) error {
	defer j.Wake(c.Name)
	err := j.update(ctx, c.Name, func(now *store.Cluster) error {
		if !now.Job.Is(c.Job.API()) {
			return nil
		}
		if now.Job.Void = now.Job.Void || void; now.Job.Runs() {
			now.Job.Ended = j.Clock.Now()
		}
		return nil
	})
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return fmt.Errorf("record the end of %s: %w", c.Job.API().Text(), err)
	}
	return nil
}

func (j *Jobs) update(ctx context.Context, cluster string, change func(*store.Cluster) error) error {
	return j.Term.Surely(ctx, func(ctx context.Context) error { return j.Store.UpdateCluster(ctx, j.Term.Fence(), cluster, change) })
}
