package status

import (
	"context"
	"fmt"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Screenshot asks the node of a guest for what its display shows.
func (r *Reader) Screenshot(ctx context.Context, req *api.ScreenshotRequest) (*api.ScreenshotReply, error) {
	rec, err := r.cfg.Store.Cluster(ctx, req.GetCluster())
	if err != nil {
		return nil, err
	}
	name, assigned := rec.Assignments[req.GetGuest()]
	if !assigned {
		return nil, fault.New(fault.NotFound, "guest %s of cluster %s is not assigned to a node",
			req.GetGuest(), req.GetCluster())
	}
	client, err := r.liveNode(ctx, name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, consoleSilence)
	defer cancel()
	reply, err := client.ReadScreen(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", name, err)
	}
	return reply, nil
}
