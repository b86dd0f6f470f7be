package lifecycle

import (
	"context"
	"sync"

	"fermata/nodeagent/guest"
)

// identifyLater queues a guest for Identify, so that the guest's first checkpoint need not read the
// images below its disks.
func (k *Keeper) identifyLater(g *guest.Guest) {
	if len(g.Spec.GetDisks()) == 0 {
		return
	}
	select {
	case k.unidentified <- g:
	default: // the queue is full, so the first checkpoint reads the images
	}
}

// Identify reads the disk images of queued guests, to recognise them by their content later and to
// know their pages, until ctx ends.
func (k *Keeper) Identify(ctx context.Context) {
	var reading sync.WaitGroup // a large image must not delay the others; k.Images bounds the reads
	defer reading.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case g := <-k.unidentified:
			reading.Go(func() { k.identify(ctx, g) })
		}
	}
}

func (k *Keeper) identify(ctx context.Context, g *guest.Guest) {
	err := k.Images.Learn(ctx, g.Cluster, g.Spec, &g.Bases)
	if _, gone := k.Host.Find(g.Cluster, g.Spec.Name); err != nil && gone == nil && ctx.Err() == nil {
		k.Host.Log.Warn("cannot identify the base images of a guest yet", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
	}
}
