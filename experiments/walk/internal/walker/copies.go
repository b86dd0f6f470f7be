package walker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/model"
)

// Times of final rounds, from PROTOCOL.md.
const (
	stayLease   = 20 * time.Second // after which guests run again if their coordinator is silent
	stayRenewal = stayLease / 5    // within which the coordinator hears that the guests of a node have run
)

// pausingOperations keep all guests of a cluster standing for as long as they need.
var pausingOperations = []string{history.Start, history.Stop, history.Restart, history.Recovery, history.Drain}

// maxStand is how long a guest may stand without leave. A machine that is too busy for that lets a lease expire, which
// gives leave.
func (w *walker) maxStand() time.Duration { return stayRenewal + w.lease() + time.Second }

// allowStand gives guests leave to stand from a time until some time from now.
func (w *walker) allowStand(l model.Leave, more time.Duration) {
	l.To = time.Now().Add(more)
	w.note(func(t *turn) { t.Leaves = append(t.Leaves, l) })
}

// isHalfPaused reports whether some guests of the cluster stand while others run.
func (a *act) isHalfPaused() bool {
	copies := slices.DeleteFunc(a.rig.Copies(time.Time{}), func(c model.Copy) bool { return c.Cluster != a.cluster })
	return slices.ContainsFunc(copies, model.Copy.Running) && slices.ContainsFunc(copies, model.Copy.Standing)
}

// awaitSingle waits until no guest has two QEMUs.
func (w *walker) awaitSingle(ctx context.Context) error {
	return w.await(ctx, model.SecondCopy, func() error {
		copies := slices.DeleteFunc(w.rig.Copies(time.Time{}), func(c model.Copy) bool { return !c.Life.To.IsZero() })
		for i, c := range copies {
			if j := slices.IndexFunc(copies, c.IsTwin); j < i {
				return fmt.Errorf("guest %s of %s has a QEMU on %s, and one on %s", c.Guest, c.Cluster, copies[j].Node, c.Node)
			}
		}
		return nil
	})
}

// noteCopies completes the turn with all QEMUs that there have been.
func (w *walker) noteCopies() {
	t := &w.turn
	t.Copies, t.MaxStand = w.rig.Copies(t.From), w.maxStand()
	for _, c := range t.Copies {
		if w.clusterNamed(c.Cluster) == nil { // campaigns and jobs hold their guests as they like
			t.Leaves = append(t.Leaves, model.Leave{Cluster: c.Cluster, Apart: true})
		}
	}
	if t.lostNode() {
		t.Leaves = append(t.Leaves, model.Leave{Apart: true})
	}
	if slices.Contains(t.Away, w.rig.Head.Name) {
		for _, n := range w.rig.Nodes {
			t.Unended = append(t.Unended, n.Name)
		}
	}
}

// lostNode reports whether a lease has expired, which a busy machine can cause without a fault.
func (t *turn) lostNode() bool { return slices.Contains(t.seen, history.NodeLost) }
