package operation

import (
	"context"
	"sync"

	"fermata/coordinator/term"
)

// series is a claim on a cluster that several operations share, so that no other work comes between them. It lasts
// until its beginner and all these operations have left it.
type series struct {
	cluster string
	release func()

	mu      sync.Mutex
	holders int // guarded by mu
}

type seriesKey struct{}

// beginSeries claims a cluster for the operations that are run in the returned context until end is called.
func (r *Runner) beginSeries(ctx context.Context, cluster, text string) (_ context.Context, end func(), _ error) {
	release, err := r.Term.Claim(ctx, cluster, term.Work{Text: text})
	if err != nil {
		return nil, nil, err
	}
	s := &series{cluster: cluster, release: release, holders: 1}
	return context.WithValue(ctx, seriesKey{}, s), sync.OnceFunc(s.leave), nil
}

// claimCluster is term.Term.Claim, unless ctx belongs to a series that has the cluster.
func (r *Runner) claimCluster(ctx context.Context, cluster string, w term.Work) (end func(), err error) {
	if s, found := ctx.Value(seriesKey{}).(*series); found && s.cluster == cluster && s.join() {
		return sync.OnceFunc(s.leave), nil
	}
	return r.Term.Claim(ctx, cluster, w)
}

func (s *series) join() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holders > 0 {
		s.holders++
	}
	return s.holders > 0
}

func (s *series) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holders--; s.holders == 0 {
		s.release()
	}
}
