package walker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

const (
	// stayLease is the time after which the guests of a final round run again if their coordinator is silent.
	stayLease = 20 * time.Second
	// wakeTime is how long a coordinator may need to notice that the guests of a node have run, if its agent has died.
	wakeTime = 5 * time.Second
)

// pausingOperations keep all guests of a cluster standing for as long as they need.
var pausingOperations = []string{history.Start, history.Stop, history.Restart, history.Recovery, history.Drain}

// maxStand is how long a guest may stand without leave. A machine that is too busy for that lets a lease expire, which
// gives leave.
func (w *walker) maxStand() time.Duration { return wakeTime + w.lease() }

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
func (w *walker) noteCopies() error {
	t := &w.turn
	t.Copies, t.MaxStand = w.rig.Copies(t.From), w.maxStand()
	for _, c := range t.Copies {
		if w.clusterNamed(c.Cluster) == nil && !strings.HasPrefix(c.Cluster, visitorPrefix) {
			// Campaigns and jobs hold their guests as they like.
			t.Leaves = append(t.Leaves, model.Leave{Cluster: c.Cluster, Apart: true})
		}
	}
	if t.lostNode() {
		t.Leaves = append(t.Leaves, model.Leave{Apart: true})
		w.saw("turns with a lost node", fmt.Sprint("after-a-fault-", len(t.Away) > len(t.lost)))
	}
	for _, c := range w.clusters {
		isIts := func(q model.Copy) bool { return q.Cluster == c.GetName() }
		if c.GetState() == api.ClusterState_CLUSTER_STATE_RUNNING && !slices.ContainsFunc(t.Copies, isIts) {
			return fmt.Errorf("no QEMU of cluster %s has connected to the rig", c.GetName())
		}
	}
	return nil
}

// lostNode reports whether a lease has expired, which a busy machine can cause without a fault.
func (t *turn) lostNode() bool { return len(t.lost) > 0 }
