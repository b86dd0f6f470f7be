package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// nameOf returns the name of an attempt's cluster. If the key is the ID of the job, and a job of another batch system
// has the same one, the name includes the origin.
func (j *Jobs) nameOf(ctx context.Context, caller *api.Job, req *api.BeginAttemptRequest) (string, error) {
	plain := store.JobCluster(caller.GetUid(), req.GetKey())
	if req.GetOrigin() == "" || req.GetKey() != caller.GetId() {
		return plain, nil
	}
	qualified := store.JobCluster(caller.GetUid(), api.JobKey(req.GetKey()+"@"+req.GetOrigin()))
	if _, err := j.Store.Outline(ctx, qualified); !errors.Is(err, store.ErrNotFound) {
		return qualified, err
	}
	c, err := j.Store.Outline(ctx, plain)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return plain, nil
	case c.Job.API().Same(caller) && !c.Job.Of(caller, req.GetOrigin()):
		return qualified, err
	}
	return plain, err
}

// take makes a the attempt that has its cluster, and returns the cluster's record.
func (j *Jobs) take(ctx context.Context, a applicant) (store.Cluster, error) {
	name := a.spec.Name
	had, err := j.clusterOf(ctx, a.Job, func(holder store.Job) bool { return holder.Is(a.Job) })
	switch {
	case err != nil:
		return had, err
	case had.Name == name:
		return had, life.HeldBy(a.Job)(had.Job)
	case had.Name != "":
		return had, fault.New(fault.Denied, "%s has cluster %s already, and cannot have two", a.Text(), had.Name)
	}
	var seen inventory.Nodes // of the job that has the cluster
	change := func(c *store.Cluster) error {
		if c.Job.Is(a.Job) { // the write is being repeated
			return nil
		}
		if err := a.mayTake(*c, seen); err != nil {
			return err
		}
		return life.Change(life.BeginAttempt{Job: a.successorOf(c.Job, c.Epoch)})(c)
	}
	// Try it before the claim, so that an automatic checkpoint does not give way in vain.
	if c, err := j.Store.Cluster(ctx, name); err == nil {
		if seen, err = j.rivalNodes(ctx, c, a); err == nil {
			err = change(&c)
		}
		if err != nil {
			return c, err
		}
	}
	release, err := j.claim(ctx, a)
	if err != nil {
		return had, err
	}
	defer release()
	if c, err := j.Store.Cluster(ctx, name); err == nil { // another job may have been quicker
		if seen, err = j.rivalNodes(ctx, c, a); err != nil {
			return c, err
		}
	}
	admitted, err := j.admitAttempt(ctx, a)
	if err != nil {
		return had, err
	}
	defer admitted()
	j.index.add(a.GetUid(), a.GetId(), name)
	if err = j.update(ctx, name, change); errors.Is(err, store.ErrNotFound) {
		err = j.create(ctx, a)
	}
	if err != nil {
		return had, err
	}
	return j.Store.Cluster(ctx, name)
}

// claimBudget is how long an attempt waits for other work on its cluster, such as the stop of earlier guests.
const claimBudget = 3 * time.Second

// inTurn repeats work that is refused as busy, for at most claimBudget.
func inTurn(ctx context.Context, work func() error) error {
	asked := time.Now()
	return wait.Backoff(ctx, 5*time.Millisecond, inventory.Pause, func() (bool, error) {
		err := work()
		if fault.ClassOf(err) == fault.Busy && time.Since(asked) < claimBudget {
			return false, nil
		}
		return true, err
	})
}

func (j *Jobs) claim(ctx context.Context, a applicant) (release func(), err error) {
	err = inTurn(ctx, func() (err error) {
		release, err = j.Term.Claim(ctx, a.spec.Name, term.Work{Text: "beginning of " + a.Text()})
		return err
	})
	return release, err
}

// create creates the record of an attempt's cluster. Checkpoints without a record may be those of the same job.
func (j *Jobs) create(ctx context.Context, a applicant) (err error) {
	first := a.successorOf(store.Job{UID: a.GetUid(), ID: a.GetId()}, 0)
	c := life.New(store.Cluster{Name: a.spec.Name, Created: j.Clock.Now(), Retention: store.AfterAny}, first)
	if c.Spec, err = a.spec.Encode(); err != nil {
		return err
	}
	return j.Store.CreateCluster(ctx, j.Term.Fence(), c)
}

// successorOf returns the record of an attempt that takes a cluster from holder, after an epoch.
func (a applicant) successorOf(holder store.Job, after uint64) store.Job {
	next := store.Job{
		UID: a.GetUid(), ID: a.GetId(), Attempt: a.GetAttempt(), Origin: a.req.GetOrigin(), Node: a.node,
		After: after, Void: holder.Void || a.givesUp(holder), Oldest: holder.Oldest, Fresh: holder.Fresh,
		StepClock: a.req.GetStepClock(),
	}
	if a.req.GetFresh() || a.req.GetFreshOnce() {
		next.Fresh = a.GetId()
	}
	return next
}

// givesUp reports whether an attempt asks to discard the checkpoints that holder has left.
func (a applicant) givesUp(holder store.Job) bool {
	known := holder.Of(a.Job, a.req.GetOrigin()) || holder.Fresh == a.GetId()
	return a.req.GetFresh() || a.req.GetFreshOnce() && !known
}

// rivalNodes queries the nodes of another job that has the cluster, if there is one.
func (j *Jobs) rivalNodes(ctx context.Context, c store.Cluster, a applicant) (inventory.Nodes, error) {
	if !c.Job.Runs() || c.Job.Of(a.Job, a.req.GetOrigin()) {
		return nil, nil
	}
	return j.Nodes.InventoryOf(ctx, j.Nodes.NodesOf(c))
}

// mayTake decides whether an attempt may take a cluster from the one that had it last, whose nodes are seen.
func (a applicant) mayTake(c store.Cluster, seen inventory.Nodes) error {
	holder, same := c.Job.API(), c.Job.Of(a.Job, a.req.GetOrigin())
	// The number of an attempt is the time of its beginning. One from the future says nothing about the order.
	later, misdated := same && holder.GetAttempt() > a.GetAttempt(), holder.GetAttempt() > uint64(a.arrived.UnixMilli())
	switch {
	case holder.GetUid() != a.GetUid():
		return fault.New(fault.Denied, "cluster %s does not belong to user %d", c.Name, a.GetUid())
	case later && !misdated:
		return fault.New(fault.Denied, "a later attempt of %s has taken cluster %s", a.Text(), c.Name)
	case later && c.Job.Runs():
		return fault.New(fault.Busy, "another attempt of %s still has cluster %s", a.Text(), c.Name)
	case same || !c.Job.Runs():
		return nil
	case slices.ContainsFunc(seen, func(v *inventory.Node) bool { return v.Alive && v.Info.Hosts(holder) }):
		inUse := fault.New(fault.Exists, "%s runs cluster %s", holder.Text(), c.Name)
		return fault.WithHint(inUse, "wait for that job, or choose another key")
	}
	return nil
}
