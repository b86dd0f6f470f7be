package relay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// watchEvery is how soon calls end after their incarnation, even if their node is silent or keeps the guest's QEMU.
	watchEvery = 500 * time.Millisecond
	// readTime limits one look at the store, which holds up the end of a connection.
	readTime = 2 * time.Second
	// maxCalls limits the calls to one cluster, so that a job cannot use up the coordinator. It leaves room for a
	// login and a copy on each guest of the largest cluster.
	maxCalls = 2048
)

// incarnation is one run of a cluster.
type incarnation struct {
	cluster string
	since   uint64 // the epoch in which it began
}

// watch reads the store for all calls to one incarnation.
type watch struct {
	calls int             // guarded by Relay.mu
	over  context.Context // ends with the incarnation, or when the last call leaves
	stop  func()          // returns when the watch has ended
}

// join arranges that end is called with the reason when inc is over, unless leave is called first.
func (r *Relay) join(inc incarnation, end func(error)) (leave func(), err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := r.watches[inc]
	if w == nil {
		w = r.watch(inc)
		r.watches[inc] = w
	}
	if w.calls == maxCalls {
		return nil, fault.New(fault.Busy, "cluster %s has %d connections, which is the limit", inc.cluster, maxCalls)
	}
	w.calls++
	forget := context.AfterFunc(w.over, func() { end(context.Cause(w.over)) })
	return func() {
		forget()
		r.mu.Lock()
		w.calls--
		last := w.calls == 0
		if last {
			delete(r.watches, inc)
		}
		r.mu.Unlock()
		if last {
			w.stop()
		}
	}, nil
}

func (r *Relay) watch(inc incarnation) *watch {
	ctx, cancel := context.WithCancelCause(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for wait.For(ctx, watchEvery) == nil {
			if over := r.over(ctx, inc); over != nil {
				cancel(over)
			}
		}
	}()
	return &watch{over: ctx, stop: func() {
		cancel(nil)
		<-done
	}}
}

// over returns why inc has ended. It returns nil if inc runs, and also if the store does not answer: that harms no
// guest, so it should end no login.
func (r *Relay) over(ctx context.Context, inc incarnation) error {
	ctx, cancel := context.WithTimeout(ctx, readTime)
	defer cancel()
	rec, err := r.store.Outline(ctx, inc.cluster)
	ended := func(how, hint string) error {
		return fault.WithHint(fault.New(fault.Aborted, "cluster %s was %s", inc.cluster, how), hint)
	}
	switch {
	case errors.Is(err, store.ErrNotFound):
		return ended("deleted", "its guests are gone")
	case err != nil:
		return nil
	case rec.Since != inc.since && rec.Lineage.Origin != 0:
		return ended(fmt.Sprintf("restarted from %s@%d", inc.cluster, rec.Lineage.Origin),
			"the guests continue from that checkpoint; connect again")
	case rec.Since != inc.since:
		return ended("started again", "connect again")
	case life.Of(rec) == life.Stopping, !life.MayHaveGuests(rec):
		return ended("stopped", "start or restart it, and connect again")
	}
	return nil
}
