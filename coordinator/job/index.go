package job

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// index knows which clusters a job may have, so that the work for one job does not grow with the other jobs of its
// user. Only the leader gives clusters to jobs, so it reads the clusters of a user once in a term. The zero value is
// ready for use.
//
// Concurrency: safe for use by several goroutines.
type index struct {
	mu     sync.Mutex
	taken  map[uint32]map[taking]bool // by user; guarded by mu
	loaded map[uint32]bool            // users whose clusters have been read; guarded by mu
}

// taking says that a job has had a cluster, or was about to take it.
type taking struct{ job, cluster string }

func (x *index) add(uid uint32, job, cluster string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.taken == nil {
		x.taken = map[uint32]map[taking]bool{}
	}
	if x.taken[uid] == nil {
		x.taken[uid] = map[taking]bool{}
	}
	x.taken[uid][taking{job, cluster}] = true
}

// forget removes a cluster that has been deleted. The caller has claimed it.
func (x *index) forget(uid uint32, cluster string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.DeleteFunc(x.taken[uid], func(t taking, _ bool) bool { return t.cluster == cluster })
}

// candidates returns the clusters that a job may have.
func (x *index) candidates(ctx context.Context, s store.Store, job *api.Job) (names []string, err error) {
	uid := job.GetUid()
	x.mu.Lock()
	loaded := x.loaded[uid]
	x.mu.Unlock()
	if !loaded {
		all, err := clustersOfUser(ctx, s, uid)
		if err != nil {
			return nil, err
		}
		for _, c := range all {
			x.add(uid, c.Job.ID, c.Name)
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.loaded == nil {
		x.loaded = map[uint32]bool{}
	}
	x.loaded[uid] = true
	for t := range x.taken[uid] {
		if t.job == job.GetId() {
			names = append(names, t.cluster)
		}
	}
	return names, nil
}

// clustersOfUser returns the clusters of a user's jobs, without those whose records are damaged.
func clustersOfUser(ctx context.Context, s store.Store, uid uint32) ([]store.Cluster, error) {
	all, err := s.ClustersWithPrefix(ctx, store.JobCluster(uid, ""))
	if err != nil && fault.ClassOf(err) != fault.Corrupt { // one damaged record must not stop all jobs
		return nil, fmt.Errorf("list clusters: %w", err)
	}
	return all, nil
}

// clusterOf returns a cluster of a job whose record matches, or the zero Cluster.
func (j *Jobs) clusterOf(ctx context.Context, job *api.Job, matches func(store.Job) bool) (store.Cluster, error) {
	names, err := j.index.candidates(ctx, j.Store, job)
	for _, name := range names {
		c, err := j.Store.Cluster(ctx, name)
		switch {
		case errors.Is(err, store.ErrNotFound):
		case err != nil:
			return store.Cluster{}, err
		case c.Job.ID != "" && matches(c.Job):
			return c, nil
		}
	}
	return store.Cluster{}, err
}
