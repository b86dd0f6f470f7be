package guest

import (
	"fmt"
	"time"

	"fermata/protocol/text"
)

const (
	// hungAfter is how long a read of QEMU may last before the agent reports it. A file system whose server fails over
	// returns no errors, so the guest keeps running, and only the program that needs the data waits.
	hungAfter = 10 * time.Second
	// hungPoll is the interval between two looks at the reads of a guest.
	hungPoll = hungAfter / 2
)

// pendingReads are the reads for which a guest's QEMU was waiting at one instant. It is immutable.
type pendingReads struct {
	at    time.Time
	since map[string]time.Time // when each was first seen, by its key
}

// lookAtReads notes for which reads a guest with shared images is waiting, if that is due.
func (h *Host) lookAtReads(g *Guest, now time.Time) {
	before := g.reads.Load()
	if before == nil {
		before = &pendingReads{}
	}
	if now.Sub(before.at) < hungPoll {
		return
	}
	m, ok := g.readsSharedImages()
	if !ok {
		return
	}
	reads := &pendingReads{at: now, since: map[string]time.Time{}}
	for key := range m.PendingReads() {
		if reads.since[key] = before.since[key]; reads.since[key].IsZero() {
			reads.since[key] = now
		}
	}
	g.reads.Store(reads)
	was, _ := before.hung()
	if is, _ := reads.hung(); is == was {
		return
	}
	h.Tell()
	if reason := g.HungRead(); reason != "" {
		h.Log.Warn("guest waits for a file", "cluster", g.Cluster, "guest", g.Spec.Name, "reason", reason)
	}
}

// hung returns the read that has lasted longest, if that is too long.
func (p *pendingReads) hung() (key string, since time.Time) {
	for k, t := range p.since {
		if p.at.Sub(t) >= hungAfter && (key == "" || t.Before(since) || t.Equal(since) && k < key) {
			key, since = k, t
		}
	}
	return key, since
}

// HungRead says for which file the guest has been waiting too long, or returns "".
func (g *Guest) HungRead() string {
	reads := g.reads.Load()
	if reads == nil {
		return ""
	}
	key, since := reads.hung()
	m, ok := g.Machine.(imageReader)
	if key == "" || !ok {
		return ""
	}
	path, lasts := m.PendingReads()[key]
	if !lasts {
		return ""
	}
	return fmt.Sprintf("a read of %s has had no answer since %s; the guest goes on when that file system does",
		text.Shown(path), clock(since))
}
