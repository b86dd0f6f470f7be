package history

import (
	"fmt"

	"fermata/protocol/api"
)

// RecordForgotten reports the transient checkpoints that a restored store does not know, if there are any. known is
// the cluster's last epoch in the store, and held the newest of which a tier has a part.
func (h *History) RecordForgotten(cluster string, known, held uint64) {
	if held > known {
		h.Record(&api.HistoryEntry{Kind: CheckpointDropped, Cluster: cluster, Text: fmt.Sprintf(
			"%s@%d: etcd was restored or lost, and has forgotten the transient checkpoints after epoch %d up to this one",
			cluster, held, known)})
	}
}
