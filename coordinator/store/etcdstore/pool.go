package etcdstore

import (
	"context"
	"sync"
	"time"

	"fermata/protocol/wait"
)

// maxPooled bounds the questions of one request. Each takes up to two of the 128 operations that etcd allows in a
// transaction by default (--max-txn-ops).
const maxPooled = 60

// pool lets concurrent callers share one request to etcd. The request begins after all of them have asked, so a
// linearizable read stays linearizable for each.
//
// Concurrency: safe for use by several goroutines.
type pool[Q, A any] struct {
	mu   sync.Mutex
	open *pooled[Q, A] // guarded by mu; takes further questions; may be nil
}

// pooled is one shared request. The caller who has asked first makes it.
type pooled[Q, A any] struct {
	questions []Q // guarded by pool.mu while the request is open

	done    chan struct{} // closed when the other fields are set
	answers []A
	err     error
	dropped bool // the first caller has given up, which says nothing about etcd
}

// ask returns the answer to q. It waits up to patience for other callers. serve answers questions in their order.
func (p *pool[Q, A]) ask(
	ctx context.Context, patience time.Duration, q Q, serve func(context.Context, []Q) ([]A, error),
) (none A, _ error) {
	for {
		r, i := p.join(q)
		if i == 0 {
			p.make(ctx, r, patience, serve)
		} else {
			select {
			case <-r.done:
			case <-ctx.Done():
				return none, context.Cause(ctx)
			}
		}
		switch {
		case r.err == nil:
			return r.answers[i], nil
		case i == 0 || !r.dropped:
			return none, r.err
		}
	}
}

// join adds a question to the open request, and returns its position.
func (p *pool[Q, A]) join(q Q) (*pooled[Q, A], int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open == nil || len(p.open.questions) == maxPooled {
		p.open = &pooled[Q, A]{done: make(chan struct{})}
	}
	p.open.questions = append(p.open.questions, q)
	return p.open, len(p.open.questions) - 1
}

func (p *pool[Q, A]) make(
	ctx context.Context, r *pooled[Q, A], patience time.Duration, serve func(context.Context, []Q) ([]A, error),
) {
	defer close(r.done)
	r.err = wait.For(ctx, patience)
	p.mu.Lock()
	if p.open == r {
		p.open = nil
	}
	p.mu.Unlock()
	if r.err == nil {
		r.answers, r.err = serve(ctx, r.questions)
	}
	r.dropped = ctx.Err() != nil
}
