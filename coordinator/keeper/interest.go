package keeper

import (
	"slices"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
)

// interest says which nodes concern a cluster. Without it, a rolling restart of the agents would make the keeper
// read each cluster once for each node.
type interest struct {
	nodes []string
	all   bool // a recovery may be waiting for room
}

func (k *Keeper) noteInterest(c store.Cluster) {
	var i interest
	if life.MayHaveGuests(c) {
		i.nodes = c.AssignedNodes()
	}
	i.all = c.ShouldRun() && c.Recovery.Phase != store.Healthy || c.Waits()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.interests[c.Name] = i
}

// lookAtNode makes the keeper decide again about the clusters that a node concerns.
func (k *Keeper) lookAtNode(node string) {
	var concerned []string
	k.mu.Lock()
	for cluster, i := range k.interests {
		if _, uses := slices.BinarySearch(i.nodes, node); uses || i.all {
			concerned = append(concerned, cluster)
		}
	}
	k.mu.Unlock()
	for _, cluster := range concerned {
		k.Look(cluster)
	}
}
