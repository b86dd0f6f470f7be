package member

import (
	"context"
	"time"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/storage"
)

// askPatience bounds how long Inspect and Reclaim wait for a worker that is busy.
const askPatience = 2 * time.Second

// Inspect calls look with the tracking of each guest of a cluster that has one, while its rounds wait. look must not
// block, and must not keep or change its argument. During a round, Inspect finds nothing.
func (n *Node) Inspect(ctx context.Context, c *guest.Cluster, look func(guest string, r *Restored)) {
	askWorker(ctx, c, func(w *worker) {
		for name := range w.tracked {
			look(name, w.restored(name))
		}
	})
}

// Reclaim takes the tracking of a cluster's guests away from its rounds, which the caller is about to end. It finds the
// same as Inspect. The caller passes each result to StartRestored, or closes it.
func (n *Node) Reclaim(ctx context.Context, c *guest.Cluster) map[string]*Restored {
	all := map[string]*Restored{}
	askWorker(ctx, c, func(w *worker) {
		w.endOrigins()
		for name := range w.tracked {
			all[name] = w.restored(name)
			all[name].tracking.ahead = nil // it knows the excluded memory of this incarnation
		}
		w.pending = nil
		clear(w.tracked)
		clear(w.bases)
	})
	return all
}

func (w *worker) restored(name string) *Restored {
	r := &Restored{node: w.rounds.node, guest: name, disks: map[string]*baseline{}, tracking: w.tracked[name]}
	for key, base := range w.bases {
		if key.guest == name && key.object.kind == storage.KindDiskData {
			r.disks[key.object.name] = base
		}
	}
	return r
}

// askWorker has the worker of a cluster call f, unless it is in a round.
func askWorker(ctx context.Context, c *guest.Cluster, f func(*worker)) {
	r, ok := c.Rounds().(*Rounds)
	if !ok {
		return
	}
	done := make(chan struct{})
	request := func() {
		defer close(done)
		if r.worker.session == nil {
			f(r.worker)
		}
	}
	select {
	case r.worker.asked <- request:
		<-done
	case <-r.stopped:
	case <-time.After(askPatience):
	case <-ctx.Done():
	}
}
