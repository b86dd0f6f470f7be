package nodeagent

import (
	"context"

	"fermata/protocol/api"
)

// reading implements tier.Config.Reading.
func (a *Agent) reading(cluster string) (since uint64) {
	for _, c := range a.host.Clusters() {
		if c.Name != cluster {
			continue
		}
		for _, g := range c.All() {
			if memory, _ := a.lazy.Memory(g); memory.GetMissingBytes() > 0 || a.lazy.Status(g).MissingBytes > 0 {
				since = max(since, g.Epoch)
			}
		}
	}
	return since
}

// orderTrim passes on what the answer to a registration says about the tier. It does not block: the next answer
// repeats what is dropped.
func (a *Agent) orderTrim(keeps []*api.TierKeep) {
	select {
	case a.keeps <- keeps:
	default:
	}
}

// trimTier removes from the tier what the coordinator no longer needs, until ctx ends. While a cluster takes
// transient checkpoints, its rounds do that sooner.
func (a *Agent) trimTier(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case keeps := <-a.keeps:
			a.tier.Retry()
			for _, keep := range keeps {
				a.tier.Trim(keep.GetCluster(), keep.Domain())
			}
		}
	}
}
