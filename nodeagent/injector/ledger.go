package injector

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"fermata/nodeagent/guest"
	"fermata/protocol/fault"
)

const (
	// keptEnded is how many faults that have ended a ledger keeps.
	keptEnded = 256
	// maxActive bounds the faults of a cluster that are active at once.
	maxActive = 1024
)

// ledger holds the faults of one incarnation of a cluster.
type ledger struct {
	in      *Injector      // immutable
	cluster *guest.Cluster // immutable
	epoch   uint64         // immutable; in which the incarnation began
	dir     string         // immutable; has a file for each entry

	watching context.Context // ends with stopWatches
	cancel   context.CancelFunc
	watches  sync.WaitGroup

	mu      sync.Mutex
	entries []*entry         // oldest first; guarded by mu
	last    int              // number of the newest entry so far; guarded by mu
	claims  map[claim]*entry // of the strikes that are not undone; guarded by mu
}

// claim is a part of a guest that only one fault at a time may use.
type claim struct{ guest, part string }

func newLedger(in *Injector, c *guest.Cluster) *ledger {
	l := &ledger{
		in: in, cluster: c, epoch: c.Record().Epoch, dir: filepath.Join(in.dir(), c.Name), claims: map[claim]*entry{},
	}
	l.watching, l.cancel = context.WithCancel(context.Background())
	return l
}

func (l *ledger) all() []*entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// nextNumber returns the number of the next entry that is added.
//
// Preconditions: the caller has the cluster's turn.
func (l *ledger) nextNumber() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last + 1
}

// refuseFull returns an error if no more faults may begin.
func (l *ledger) refuseFull() error {
	if n := len(slices.DeleteFunc(l.all(), (*entry).hasEnded)); n >= maxActive {
		return fault.New(fault.Invalid, "cluster %s has %d active faults on node %s, which is the limit",
			l.cluster.Name, n, l.in.Host.Node)
	}
	return nil
}

// refuseClaimed returns an error if another fault uses something that a strike claims.
func (l *ledger) refuseClaimed(s *strike) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, part := range s.Claims {
		if other := l.claims[claim{s.Name, part}]; other != nil {
			return fault.WithHint(fault.New(fault.Invalid, "its %s is in use by the %s", part, other.title()),
				"wait for the end of that fault, or clear it")
		}
	}
	return nil
}

// add adds an entry and its claims.
func (l *ledger) add(e *entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries, l.last = append(l.entries, e), max(l.last, e.number)
	for _, s := range e.strikes {
		for _, part := range s.Claims {
			l.claims[claim{s.Name, part}] = e
		}
	}
}

// release removes the claims of a strike.
func (l *ledger) release(s *strike) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, part := range s.Claims {
		delete(l.claims, claim{s.Name, part})
	}
}

// forget removes an entry that has ended.
func (l *ledger) forget(e *entry) {
	l.mu.Lock()
	l.entries = slices.DeleteFunc(l.entries, func(other *entry) bool { return other == e })
	l.mu.Unlock()
	if err := os.Remove(e.path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.log.Warn("cannot remove the record of a fault", "error", err)
	}
}

// trim forgets the entries that have ended first, if too many have.
func (l *ledger) trim() {
	past := slices.DeleteFunc(l.all(), func(e *entry) bool { return !e.hasEnded() })
	slices.SortStableFunc(past, func(a, b *entry) int { return cmp.Compare(a.endedAt.Load(), b.endedAt.Load()) })
	for _, e := range past[:max(len(past)-keptEnded, 0)] {
		l.forget(e)
	}
}

// stopWatches interrupts the watches of all entries, and waits for their end.
func (l *ledger) stopWatches() {
	l.cancel()
	l.watches.Wait()
}
