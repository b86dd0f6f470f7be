package job

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/fault"
)

// Limits bound what all jobs of one user may have together. Zero means no limit. Root owns the repository and the
// overlays, so the quotas of file systems do not apply to them.
type Limits struct {
	// Clusters counts the clusters that run or can be continued. Each has a record in the store.
	Clusters int
	// While a user has more than Checkpoints, or more than RepositoryBytes in them, no further checkpoint is taken
	// and no cluster is created. Each checkpoint counts with its pages that are not zero, as if it shared none.
	Checkpoints     int
	RepositoryBytes uint64
	// OverlayBytes bounds the sum of the quotas of the writable disks in the clusters that run.
	OverlayBytes uint64
	// Tiers apply to each job by itself, because jobs share the tiers only with those on the same nodes.
	Tiers tiers.Limits
}

// Validate reports every problem at once.
func (l Limits) Validate() error {
	var errs []error
	if l.Clusters < 0 {
		errs = append(errs, fault.New(fault.Invalid, "clusters: negative (%d)", l.Clusters))
	}
	if l.Checkpoints < 0 {
		errs = append(errs, fault.New(fault.Invalid, "checkpoints: negative (%d)", l.Checkpoints))
	}
	if l.Tiers.Every < 0 {
		errs = append(errs, fault.New(fault.Invalid, "transient: negative (%s)", l.Tiers.Every))
	}
	return errors.Join(errs...)
}

// admitAttempt refuses an attempt with which its user would exceed a limit. No other attempt of the user is admitted
// until done is called, so that each counts those before it.
func (j *Jobs) admitAttempt(ctx context.Context, a applicant) (done func(), err error) {
	if j.Limits == (Limits{}) {
		return func() {}, nil
	}
	if done, err = j.turns.take(ctx, a.GetUid()); err != nil {
		return nil, err
	}
	if err := j.checkLimits(ctx, a); err != nil {
		done()
		return nil, err
	}
	return done, nil
}

func (j *Jobs) checkLimits(ctx context.Context, a applicant) error {
	all, err := clustersOfUser(ctx, j.Store, a.GetUid())
	if err != nil {
		return err
	}
	own := func(c store.Cluster) bool { return c.Name == a.spec.Name }
	i := slices.IndexFunc(all, own)
	boots := i < 0 || all[i].Job.Void || all[i].Checkpoints.Last.IsZero() || a.givesUp(all[i].Job)
	others := slices.DeleteFunc(all, func(c store.Cluster) bool { return own(c) || c.Job.Void && !c.Job.Runs() })
	if err := j.checkOverlays(a, others, boots); err != nil || i >= 0 {
		return err
	}
	const freeing = "let a job finish, reuse its key with --fresh, or ask an operator to delete its cluster"
	if j.Limits.Clusters > 0 && len(others) >= j.Limits.Clusters {
		return fault.WithHint(fault.New(fault.Denied, "user %d has %d clusters, and the site allows %d",
			a.GetUid(), len(others), j.Limits.Clusters), freeing)
	}
	if err = j.checkRepository(ctx, a.GetUid(), others); fault.ClassOf(err) == fault.NoSpace {
		err = j.makeRoom(ctx, a.GetUid(), others)
	}
	if fault.ClassOf(err) == fault.NoSpace {
		return fault.WithHint(fault.Wrap(fault.Denied, err, ""), freeing)
	}
	return err
}

// checkOverlays refuses disks that may need more space than the user has left. Guests that do not boot keep the
// disks of their checkpoint, which may be older than the limit.
func (j *Jobs) checkOverlays(a applicant, others []store.Cluster, boots bool) error {
	limit := j.Limits.OverlayBytes
	if limit == 0 {
		return nil
	}
	need, unbounded := overlayBytes(a.spec)
	if boots && unbounded != "" {
		return fault.WithHint(fault.New(fault.Invalid, "%s has no quota, and the site limits the overlays of a user to "+
			"%d MiB", unbounded, limit>>20), "give each writable disk a quota, such as quota: 10GiB")
	}
	if boots && need > limit {
		return fault.New(fault.Invalid, "the disks have quotas of %d MiB, and the site allows a user %d MiB",
			need>>20, limit>>20)
	}
	var used uint64
	for _, c := range others {
		if s, err := spec.Stored(c.Name, c.Spec); err == nil && c.Job.Runs() {
			bytes, _ := overlayBytes(s)
			used += bytes
		}
	}
	if need > 0 && used > 0 && used+need > limit {
		return fault.New(fault.Busy, "the disks have quotas of %d MiB, other jobs of user %d have %d MiB, and the site "+
			"allows %d MiB", need>>20, a.GetUid(), used>>20, limit>>20)
	}
	return nil
}

// overlayBytes returns the space that the overlays of a cluster may need. It names a disk for which that is unknown.
func overlayBytes(s *spec.Spec) (bytes uint64, unbounded string) {
	for _, g := range s.Guests {
		for _, d := range g.Disks {
			switch {
			case d.ReadOnly || d.CDROM:
			case d.QuotaBytes > 0:
				bytes += d.QuotaBytes
			case d.SizeBytes > 0:
				bytes += d.SizeBytes
			default:
				unbounded = "disk " + d.Name + " of guest " + g.Name
			}
		}
	}
	return bytes, unbounded
}

// AdmitCheckpoint refuses a checkpoint of a job's cluster while its user has too much in the repository.
//
// On error: the class is no-space in that case.
func (j *Jobs) AdmitCheckpoint(ctx context.Context, cluster string) error {
	if j.Limits.Checkpoints == 0 && j.Limits.RepositoryBytes == 0 {
		return nil
	}
	c, err := j.Store.Cluster(ctx, cluster)
	if err != nil || c.Job.ID == "" {
		return err
	}
	all, err := clustersOfUser(ctx, j.Store, c.Job.UID)
	if err != nil {
		return err
	}
	if err := j.checkRepository(ctx, c.Job.UID, all); fault.ClassOf(err) != fault.NoSpace {
		return err
	}
	// Old checkpoints are deleted a while after a new one, so the excess may be over by now.
	if s, err := spec.Stored(c.Name, c.Spec); err == nil && !s.Policies.Checkpoint.Keep.IsZero() {
		_ = inTurn(ctx, func() error { return j.Operations.Retain(ctx, cluster) }) // the history has its error
	}
	if err = j.makeRoom(ctx, c.Job.UID, all); fault.ClassOf(err) != fault.NoSpace {
		return err
	}
	return fault.WithHint(err, "keep fewer checkpoints, or let another job finish")
}

// makeRoom deletes the checkpoints that a user has given up, and then does checkRepository with new counts.
func (j *Jobs) makeRoom(ctx context.Context, uid uint32, all []store.Cluster) error {
	for _, c := range all {
		if u, err := j.usageOf(ctx, c); err == nil && u.givenUp {
			_ = inTurn(ctx, func() error { return j.deleteGivenUp(ctx, c) }) // otherwise they still count
		}
		j.usage.forget(c.Name)
	}
	return j.checkRepository(ctx, uid, all)
}

// checkRepository returns an error of class no-space if the checkpoints of a user's clusters exceed a limit.
func (j *Jobs) checkRepository(ctx context.Context, uid uint32, all []store.Cluster) error {
	l := j.Limits
	if l.Checkpoints == 0 && l.RepositoryBytes == 0 {
		return nil
	}
	var sum usage
	for _, c := range all {
		u, err := j.usageOf(ctx, c)
		if err != nil {
			return err
		}
		sum.checkpoints, sum.bytes = sum.checkpoints+u.checkpoints, sum.bytes+u.bytes
	}
	switch {
	case l.Checkpoints > 0 && sum.checkpoints > l.Checkpoints:
		return fault.New(fault.NoSpace, "user %d has %d checkpoints, and the site allows %d",
			uid, sum.checkpoints, l.Checkpoints)
	case l.RepositoryBytes > 0 && sum.bytes > l.RepositoryBytes:
		return fault.New(fault.NoSpace, "user %d has %d MiB in checkpoints, and the site allows %d MiB",
			uid, (sum.bytes+1<<20-1)>>20, l.RepositoryBytes>>20)
	}
	return nil
}

// usage is what one cluster has in the repository.
type usage struct {
	checkpoints int
	bytes       uint64
	givenUp     bool // some of them

	epoch   uint64    // of the cluster when it was counted
	counted time.Time // and the time
}

// usageAge is for how long a count is used. It is too high if checkpoints have been deleted since.
const usageAge = time.Minute

// usageOf counts the checkpoints of a cluster, unless all of them are about to be deleted.
func (j *Jobs) usageOf(ctx context.Context, c store.Cluster) (usage, error) {
	u, known := j.usage.get(c.Name)
	switch {
	case c.Job.Void:
		return usage{}, nil
	case known && u.epoch == c.Epoch && time.Since(u.counted) < usageAge:
		return u, nil
	}
	u = usage{epoch: c.Epoch, counted: time.Now()}
	settled := j.Term.Claimed(c.Name) == "" // otherwise a checkpoint of this epoch may follow
	list, err := j.Archive.List(ctx, c.Name)
	if err != nil {
		return u, err
	}
	for _, k := range list.GetCheckpoints() {
		u.checkpoints, u.bytes = u.checkpoints+1, u.bytes+k.GetNonZeroBytes()
		u.givenUp = u.givenUp || givenUp(c)(k.GetEpoch())
	}
	if settled {
		j.usage.put(c.Name, u)
	}
	return u, nil
}

// usageCache saves each checkpoint from reading the manifests of all other clusters of its user. The zero value is
// ready for use.
//
// Concurrency: safe for use by several goroutines.
type usageCache struct {
	mu        sync.Mutex
	byCluster map[string]usage // guarded by mu
}

func (c *usageCache) get(cluster string) (usage, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	u, known := c.byCluster[cluster]
	return u, known
}

func (c *usageCache) put(cluster string, u usage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byCluster == nil {
		c.byCluster = map[string]usage{}
	}
	c.byCluster[cluster] = u
}

func (c *usageCache) forget(cluster string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byCluster, cluster)
}

// turns lets one goroutine at a time work for each user. The zero value is ready for use.
type turns struct {
	mu     sync.Mutex
	byUser map[uint32]chan struct{} // buffered 1, and full during a turn; guarded by mu
}

func (t *turns) take(ctx context.Context, uid uint32) (end func(), err error) {
	t.mu.Lock()
	if t.byUser == nil {
		t.byUser = map[uint32]chan struct{}{}
	}
	if t.byUser[uid] == nil {
		t.byUser[uid] = make(chan struct{}, 1)
	}
	turn := t.byUser[uid]
	t.mu.Unlock()
	select {
	case turn <- struct{}{}:
		return func() { <-turn }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
