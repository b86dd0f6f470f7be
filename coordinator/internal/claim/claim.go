// Package claim has two ways to hold a cluster beside a plain claim: for a series of operations, and until an operator
// needs it.
package claim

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

// Series claims a cluster for the operations that are run in the returned context until end is called.
func Series(ctx context.Context, t *term.Term, cluster, text string) (_ context.Context, end func(), _ error) {
	release, err := t.Claim(ctx, cluster, term.Work{Text: text})
	if err != nil {
		return nil, nil, err
	}
	s := &series{cluster: cluster, release: release, holders: 1}
	return context.WithValue(ctx, seriesKey{}, s), sync.OnceFunc(s.leave), nil
}

// Cluster is term.Term.Claim, unless ctx belongs to a series that has the cluster.
func Cluster(ctx context.Context, t *term.Term, cluster string, w term.Work) (end func(), err error) {
	if s, found := ctx.Value(seriesKey{}).(*series); found && s.cluster == cluster && s.join() {
		return sync.OnceFunc(s.leave), nil
	}
	return t.Claim(ctx, cluster, w)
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

// Yielding does automatic work. If the work was ended by giveWay, Yielding returns the reason.
func Yielding(ctx context.Context, work func(ctx context.Context, giveWay context.CancelCauseFunc) error) error {
	mine, giveWay := context.WithCancelCause(ctx)
	defer giveWay(nil)
	err := work(mine, giveWay)
	if err != nil && mine.Err() != nil {
		return context.Cause(mine)
	}
	return err
}
