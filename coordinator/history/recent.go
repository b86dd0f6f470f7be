package history

import (
	"context"

	"fermata/protocol/api"
)

// Recent returns about n of the newest entries in the store, oldest first. Its cost does not grow with the history.
func (h *History) Recent(ctx context.Context, n uint64) ([]*api.HistoryEntry, error) {
	h.mu.Lock()
	stored := h.stored
	h.mu.Unlock()
	return h.cfg.Store.Entries(ctx, stored-min(stored, n), 0)
}

// Running returns the operations in progress, oldest first. cluster is empty for all.
func (h *History) Running(cluster string) (all []*api.Operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.running {
		if cluster == "" || r.op.GetCluster() == cluster {
			all = append(all, r.now())
		}
	}
	return all
}
