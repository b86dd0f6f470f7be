// Package job gives clusters to batch jobs. A job runs in attempts: each launch after a requeue is a new one. An
// attempt takes the cluster with its key, continues it from the newest checkpoint on its own nodes, and gives it
// back. protocol/RESTART.md has the rules and their reasons.
//
// Invariants:
//
//  1. At most one attempt has a cluster, and only it may command the cluster (take.go, guard.go).
//  2. The attempt changes only while the cluster is claimed, so never during an operation.
//  3. Guests of an attempt that has ended are stopped without a command (tend.go).
package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jonboulle/clockwork"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// Jobs serves the jobs of one term. All exported fields but Limits are required, and all are immutable.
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
	Limits     Limits

	index index
	usage usageCache
	turns turns
	waits waits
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
	if s.Name, err = j.nameOf(ctx, caller, req); err != nil {
		return nil, err
	}
	if err := j.Limits.Tiers.CheckSchedule(s.Name, s.Policies.Checkpoint); err != nil {
		return nil, err
	}
	peer, _ := identity.PeerFromContext(ctx) // caller has checked it
	a := applicant{Job: caller, req: req, spec: s, node: peer.Node, arrived: j.Clock.Now()}
	if a.nodes, err = j.nodesOf(ctx, a); err != nil {
		return nil, err
	}
	if err := j.checkLaterAllocation(ctx, a); err != nil {
		return nil, err
	}
	if err := a.checkAllocation(); err != nil {
		return nil, err
	}
	c, err := j.take(ctx, a)
	if err != nil {
		return nil, err
	}
	result, err := j.bringUp(ctx, c, a, p)
	return result, a.blameOthers(err)
}

// applicant is an attempt that asks for its cluster.
type applicant struct {
	*api.Job
	req   *api.BeginAttemptRequest
	spec  *spec.Spec
	node  string          // from which it calls
	nodes inventory.Nodes // that it has

	arrived time.Time
}

// bringUp lets the cluster run that an attempt has taken.
func (j *Jobs) bringUp(ctx context.Context, c store.Cluster, a applicant, p operation.Progress) (*api.Event, error) {
	if c.Since > c.Job.After && life.Of(c).Up() { // an answer was lost
		shown, err := j.Status.Cluster(ctx, c.Name)
		return &api.Event{Result: &api.Event_Cluster{Cluster: shown}}, err
	}
	ctx = operation.Provided(ctx, life.HeldBy(a.Job))
	// An earlier attempt may have left guests. They must take no checkpoint while the next steps choose one.
	if !c.AtRest() {
		if _, err := j.Operations.Stop(ctx, &api.StopClusterRequest{Name: c.Name}, p); err != nil {
			return nil, fault.Wrap(fault.Unavailable, err, "stop the guests of an earlier attempt") // a repetition goes on
		}
	}
	epochs, err := j.Archive.Epochs(ctx, c.Name)
	if err != nil {
		return nil, fault.Wrap(fault.Unavailable, err, "look for checkpoints")
	}
	newest := slices.Max(append(epochs, 0))
	switch usable := newest >= max(c.Job.Oldest, 1); {
	case c.Job.Void:
	case usable:
		if a.req.GetFreshOnce() && c.Incarnation == 0 {
			p(&api.Event{Step: api.StepJob, Text: "the coordinator does not know whether the checkpoints of cluster " +
				c.Name + " are older than this job, so the job continues from them"})
		}
		return j.resume(ctx, c, a, p)
	case !c.Checkpoints.Last.IsZero():
		gone := fault.New(fault.NotFound, "the checkpoints of cluster %s are gone from the repository; the newest was "+
			"taken at %s", c.Name, c.Checkpoints.Last.UTC().Format(time.RFC3339))
		return nil, fault.WithHint(gone, "ask the administrator whether they were purged or deleted, or add --fresh")
	}
	return j.boot(ctx, c, a.spec, newest, p)
}

// resume restarts a cluster from its newest checkpoint, with the policies of a.
func (j *Jobs) resume(ctx context.Context, c store.Cluster, a applicant, p operation.Progress) (*api.Event, error) {
	s := a.spec
	err := j.update(ctx, c.Name, func(now *store.Cluster) error {
		was, err := spec.Stored(now.Name, now.Spec)
		if err != nil {
			return err
		}
		if spec.SameMachines(s, was) != nil {
			return fault.WithHint(fault.New(fault.Mismatch, "the checkpoints of cluster %s have other machines than this specification", c.Name),
				"choose another key, or add --fresh to give them up")
		}
		now.Retention = schedule.Replacing(was.Policies.Checkpoint, s.Policies.Checkpoint, *now)
		was.Policies.Inherit(s.Policies)
		now.Spec, err = was.Encode()
		return errors.Join(life.HeldBy(c.Job.API())(now.Job), err)
	})
	if err != nil {
		return nil, err
	}
	return j.Operations.ResumeAttempt(ctx, c.Name, c.Job.Oldest, a.req, p)
}

// boot gives up the checkpoints of a cluster, of which newest is the last, and starts it with the specification s.
func (j *Jobs) boot(ctx context.Context, c store.Cluster, s *spec.Spec, newest uint64, p operation.Progress) (*api.Event, error) {
	err := j.update(ctx, c.Name, func(now *store.Cluster) (err error) {
		now.Retention = store.AfterAny
		if now.Spec, err = s.Encode(); err != nil {
			return err
		}
		return life.Change(life.BootAttempt{Attempt: c.Job.API(), Newest: newest})(now)
	})
	if err != nil {
		return nil, err
	}
	return j.Operations.Start(ctx, &api.StartClusterRequest{Name: c.Name}, p)
}

// EndAttempt is Leave without its warning.
func (j *Jobs) EndAttempt(ctx context.Context, finished bool) error {
	_, err := j.Leave(ctx, finished)
	return err
}

// Leave ends the attempt of the calling job, and waits until its guests have been stopped. It may be repeated.
// It returns a warning if the newest work of an unfinished job is not in the repository.
func (j *Jobs) Leave(ctx context.Context, finished bool) (warning string, _ error) {
	caller, err := j.caller(ctx, nil)
	if err != nil {
		return "", err
	}
	c, err := j.clusterOf(ctx, caller, func(holder store.Job) bool { return holder.Is(caller) })
	if err != nil || c.Name == "" {
		return "", err
	}
	var unreadable error // the job has then seen no guests, so it cannot know that they have finished
	if finished {
		_, unreadable = spec.Stored(c.Name, c.Spec)
	}
	if err := j.release(ctx, c, finished && unreadable == nil); err != nil {
		return "", err
	}
	if unreadable != nil {
		return "", fault.Wrap(fault.Corrupt, unreadable, "the checkpoints are kept")
	}
	if err := j.awaitRest(ctx, c); err != nil {
		return "", err
	}
	if now, err := j.Store.Outline(ctx, c.Name); err == nil && len(now.Tier.Partners) > 0 {
		c.Tier = now.Tier // the first transient checkpoint may have come just before the stop
	}
	if j.leaveTiers(ctx, c); finished {
		return "", nil
	}
	return j.unsaved(ctx, c), nil
}

// unsaved says what has become of the newest transient checkpoint of the attempt in c, unless a stable one has its
// work.
func (j *Jobs) unsaved(ctx context.Context, c store.Cluster) string {
	now, err := j.Store.Outline(ctx, c.Name)
	if err != nil && !errors.Is(err, store.ErrNotFound) && len(c.Tier.Partners) > 0 {
		return fmt.Sprintf("it is not known whether the newest work has reached the repository: %s", err)
	}
	newest, _ := now.Tier.Newest()
	switch lost, saved := now.Tier.Lost, now.Checkpoints.Last; {
	case err != nil, now.Job.Void, !now.Job.Is(c.Job.API()):
	case lost.Epoch > newest.Epoch && saved.Before(lost.Begun):
		return fmt.Sprintf("%s was dropped, so the work since the last stable checkpoint is lost: %s",
			record.ID(c.Name, lost.Epoch), cmp.Or(j.AdmitCheckpoint(ctx, c.Name), errors.New("it could not be drained")))
	case saved.Before(newest.Begun):
		return fmt.Sprintf("the work up to %s is still only in the tiers of the nodes, and its drain goes on: %s",
			record.ID(c.Name, newest.Epoch), cmp.Or(now.Tier.DrainProblem, "it needs more time"))
	}
	return ""
}

// awaitRest waits until the guests of the attempt in c have been stopped.
func (j *Jobs) awaitRest(ctx context.Context, c store.Cluster) error {
	return wait.Until(ctx, inventory.Pause, func() (bool, error) {
		now, err := j.Store.Outline(ctx, c.Name)
		if errors.Is(err, store.ErrNotFound) {
			return true, nil
		}
		return now.AtRest() || !now.Job.Is(c.Job.API()), err
	})
}

// tierPatience is how long the end of a job waits for its last drain. The keeper then goes on with it.
const tierPatience = 20 * time.Second

// leaveTiers drains the cluster of an attempt that has ended, so that the next job finds the memory of the nodes free.
func (j *Jobs) leaveTiers(ctx context.Context, c store.Cluster) {
	if len(c.Tier.Partners) == 0 {
		return
	}
	patience := tierPatience
	if deadline, ok := ctx.Deadline(); ok { // without an answer, the job would report that its guests still run
		patience = min(patience, time.Until(deadline)*3/4)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if j.awaitRest(ctx, c) != nil {
		return
	}
	_ = inTurn(ctx, func() error { // the history has the error
		if now, err := j.Store.Outline(ctx, c.Name); err != nil || !now.Job.Is(c.Job.API()) {
			return err // the next attempt needs the tiers
		}
		return j.Operations.Tiers.Empty(ctx, c.Name)
	})
}

// EndJob ends the attempts of a job that began no later than that of req, and returns the name of its cluster.
func (j *Jobs) EndJob(ctx context.Context, req *api.EndJobRequest) (cluster string, err error) {
	job := req.GetJob()
	c, err := j.clusterOf(ctx, job, func(holder store.Job) bool {
		return holder.Of(job, req.GetOrigin()) && holder.Attempt <= job.GetAttempt()
	})
	switch {
	case err != nil:
	case c.Name == "":
		err = fault.New(fault.NotFound, "%s has no cluster", job.Text())
	case !req.GetDryRun():
		if err = j.release(ctx, c, false); err == nil {
			j.leaveTiers(ctx, c)
		}
	}
	return c.Name, err
}

// release records that the attempt in c has ended, unless another one has taken the cluster since.
func (j *Jobs) release(ctx context.Context, c store.Cluster, void bool) error {
	defer j.Wake(c.Name)
	end := life.EndAttempt{Attempt: c.Job.API(), Void: void, At: j.Clock.Now()}
	err := j.update(ctx, c.Name, func(now *store.Cluster) error {
		if now.Job.Is(end.Attempt) && now.Job.Runs() {
			j.waits.restart(c.Name, end.At)
		}
		return life.Change(end)(now)
	})
	if err != nil && !errors.Is(err, store.ErrNotFound) && !errors.Is(err, life.ErrChanged) {
		return fmt.Errorf("record the end of %s: %w", c.Job.API().Text(), err)
	}
	return nil
}

func (j *Jobs) update(ctx context.Context, cluster string, change func(*store.Cluster) error) error {
	return j.Term.Surely(ctx, func(ctx context.Context) error { return j.Store.UpdateCluster(ctx, j.Term.Fence(), cluster, change) })
}
