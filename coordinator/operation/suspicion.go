package operation

import (
	"context"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// firstDoubt is the pause after a report of damage that was not confirmed. In that time, a node opens its packs and
// reads again. The pause doubles, because a verification reads every byte.
const firstDoubt = 2 * time.Second

// suspicion is a node's report of damage, for as long as the node keeps it up.
type suspicion struct {
	pause   time.Duration // 0: it has not been examined
	next    time.Time     // of the next examination
	finding string        // of the last one, to be added to the node's words
}

// confirms reports whether the damage is certain, so that guests may be ended for it. The fault may lie with the node.
func (a *arrival) confirms(ctx context.Context, s *suspicion) bool {
	if time.Now().Before(s.next) {
		return false
	}
	from, lost := a.source.From, s.pause > 0 // what only nodes can read counts as damaged if they say so again
	if _, transient := a.search.transient[from.Epoch]; !transient {
		found, err := a.Archive.Lost(ctx, from.Cluster, from.Epoch, Progress(a.tell).verified)
		switch fault.ClassOf(err) {
		case fault.NotFound, fault.Corrupt: // the guests hold its packs, but its manifest is gone
		case fault.None:
			lost, s.finding = found, " (the coordinator finds the checkpoint intact, so check the node's mount)"
		default:
			lost, s.finding = false, " (not confirmed: "+text.OneLine(err)+")"
		}
	}
	s.pause = max(2*s.pause, firstDoubt)
	s.next = time.Now().Add(s.pause)
	return lost
}
