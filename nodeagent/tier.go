package nodeagent

import (
	"context"
	"encoding/json"
	"fmt"

	"fermata/protocol/api"
	"fermata/protocol/round"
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

// newestRound returns the epoch up to which the node refuses the rounds of a cluster, or 0.
func (a *Agent) newestRound(cluster string) (uint64, error) {
	records, err := a.host.Journal.Rounds()
	if err != nil || records[cluster] == nil {
		return 0, err
	}
	var j round.Journal
	if err := json.Unmarshal(records[cluster], &j); err != nil {
		return 0, fmt.Errorf("round of cluster %s in the journal: %w", cluster, err)
	}
	return uint64(j.Epoch), nil
}
