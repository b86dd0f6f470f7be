package inventory

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// lookEvery is the pause between two looks at the store, and hurried that while a lease is about to
// expire there.
const (
	lookEvery = time.Second
	hurried   = 50 * time.Millisecond
)

// Watch keeps track of lost nodes until the term ends.
//
// A node counts as lost only if it could have registered for a whole lease. That is not so at the beginning
// of a term, nor after the store has failed or this process was stopped.
func (r *Registry) Watch() {
	ctx, ttl := r.cfg.Term.Context(), r.cfg.LeaseTTL
	steady := r.begun   // since when nodes can register
	var stored []string // the nodes that the store had when all were read; nil before
	pause, last := time.Duration(0), r.begun
	judge := func(ctx context.Context) (time.Time, error) {
		asked := time.Now()
		infos, err := r.look(ctx, &stored)
		now := time.Now()
		if err != nil || now.Sub(last) > pause+ttl/2 {
			steady = now
		}
		if now.Sub(steady) > ttl {
			r.noteLost(infos, asked)
			r.mu.Lock()
			r.judged = true
			r.mu.Unlock()
		}
		pause, last = min(lookEvery, ttl/4, max(r.untilExpiry(), hurried)), time.Now()
		return last.Add(pause), err
	}
	r.cfg.Term.Duties.Serve(ctx, duty.Duty{Name: "leases", Do: judge, Log: r.cfg.Logger})
}

// look reads the nodes whose lease may have expired. The first time, it reads all nodes and sets stored.
func (r *Registry) look(ctx context.Context, stored *[]string) ([]*api.NodeInfo, error) {
	if len(*stored) > 0 {
		// One node is always read, to notice when the store fails.
		return r.cfg.Store.NodesNamed(ctx, append(r.overdue(*stored), (*stored)[0]))
	}
	infos, err := r.cfg.Store.Nodes(ctx)
	for _, info := range infos {
		*stored = append(*stored, info.GetName())
	}
	return infos, err
}

// overdue returns the nodes that are not lost yet, but have missed a heartbeat. It considers the stored nodes and
// those that have registered in this term. A name may occur twice.
func (r *Registry) overdue(stored []string) (names []string) {
	since := time.Now().Add(-r.cfg.LeaseTTL / 2)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range slices.AppendSeq(slices.Clone(stored), maps.Keys(r.heard)) {
		if _, lost := r.lost[name]; !lost && r.heard[name].Before(since) {
			names = append(names, name)
		}
	}
	return names
}

// untilExpiry returns the time until the next lease of a node expires that is not lost yet.
func (r *Registry) untilExpiry() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	left := r.cfg.LeaseTTL
	for name, heard := range r.heard {
		if _, lost := r.lost[name]; !lost {
			left = min(left, r.cfg.LeaseTTL-time.Since(heard))
		}
	}
	return left
}

// noteLost records the nodes whose lease had expired at the time asked, unless they have
// registered since.
func (r *Registry) noteLost(infos []*api.NodeInfo, asked time.Time) {
	for _, info := range infos {
		name, seen := info.GetName(), time.Unix(0, info.GetLastSeenUnixNs())
		r.mu.Lock()
		_, was := r.lost[name]
		heard := r.heard[name]
		is := !was && !info.GetAlive() && heard.Before(asked)
		if is {
			r.lost[name] = seen
		}
		r.mu.Unlock()
		if !is {
			continue
		}
		r.cfg.Logger.Warn("node is lost: its agent no longer registers", "node", name,
			"last-seen", seen.UTC().Format(time.RFC3339), "guests", len(info.GetGuests()))
		if !heard.IsZero() || !r.knownLost(name, seen) {
			r.cfg.History.Record(&api.HistoryEntry{
				Kind: history.NodeLost, Node: name,
				Text: fmt.Sprintf("not heard from since %s; guests: %d", r.silentSince(seen), len(info.GetGuests())),
			})
		}
		r.tellOfNode(name)
	}
}

// silentSince says since when a node that was last seen at a time is known to be silent. The store records only some
// heartbeats, so an earlier leader may have heard from the node later than its record says.
func (r *Registry) silentSince(seen time.Time) string {
	recorded := seen.UTC().Format(time.RFC3339)
	if seen.After(r.begun) {
		return recorded
	}
	return fmt.Sprintf("this leader began at %s (last recorded at %s)", r.begun.UTC().Format(time.RFC3339), recorded)
}

// knownLost reports whether an earlier leader has recorded the loss of a node.
func (r *Registry) knownLost(name string, seen time.Time) bool {
	found, _ := r.cfg.History.Entries(r.cfg.Term.Context(), func(e *api.HistoryEntry) bool { // at worst, it is recorded twice
		return e.GetKind() == history.NodeLost && e.GetNode() == name && e.GetUnixNs() > seen.UnixNano()
	})
	return len(found) > 0
}

// noteAlive records that a node has registered. It must stop counting as lost at once, because the
// next command sees its lease and uses it.
func (r *Registry) noteAlive(name string) {
	r.mu.Lock()
	r.heard[name] = time.Now()
	_, was := r.lost[name]
	delete(r.lost, name)
	r.mu.Unlock()
	if was {
		r.cfg.Logger.Info("node is back", "node", name)
		r.cfg.History.Record(&api.HistoryEntry{Kind: history.NodeBack, Node: name})
		r.tellOfNode(name)
	}
}

// AwaitVerdicts waits until each node of a running cluster has registered in this term, or is lost.
func (r *Registry) AwaitVerdicts(ctx context.Context, c store.Cluster) error {
	return wait.Until(ctx, Pause, func() (bool, error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, node := range c.Assignments {
			_, heard := r.heard[node]
			if _, lost := r.lost[node]; !heard && !lost && !r.judged && life.Of(c).Up() {
				return false, nil
			}
		}
		return true, nil
	})
}

// NoteCreated records that a node may have created guests until now.
func (r *Registry) NoteCreated(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.created[name] = time.Now()
}

// LeaseBegun returns the latest time at which a lease of a node can have begun. Leases of earlier leaders
// began before this term. The creation of guests counts, too: a registration from before it may still be on
// its way, and would renew their lease because it does not name them.
func (r *Registry) LeaseBegun(name string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.MaxFunc([]time.Time{r.begun, r.heard[name], r.created[name]}, time.Time.Compare)
}

// Forget removes a lost node until it registers again.
func (r *Registry) Forget(ctx context.Context, name string) error {
	t := r.cfg.Term
	if err := t.Surely(ctx, func(ctx context.Context) error { return r.cfg.Store.ForgetNode(ctx, t.Fence(), name) }); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.incarnations, name)
	delete(r.troubles, name)
	delete(r.reported, name)
	return nil
}

// Lost returns the reason why a node is believed dead, or nil.
func (r *Registry) Lost(name string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen, lost := r.lost[name]
	if !lost {
		return nil
	}
	return fault.New(fault.Unavailable, "node %s is lost: not heard from since %s", name, r.silentSince(seen))
}
