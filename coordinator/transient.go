package coordinator

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"

	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
)

func (s *operatorServer) DrainCheckpoint(
	req *api.DrainCheckpointRequest, stream grpc.ServerStreamingServer[api.Event],
) error {
	if err := store.CheckName("cluster", req.GetCluster()); err != nil {
		return err
	}
	return sendEvents(stream, func(ctx context.Context, p operation.Progress) (*api.Event, error) {
		return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Event, error) {
			done, err := l.tiers.Drain(ctx, req.GetCluster(), "", p)
			if err != nil {
				return nil, err
			}
			return &api.Event{Result: &api.Event_Checkpoint{Checkpoint: done}}, nil
		})
	})
}

// transient returns the transient checkpoints of a cluster, or of all if its name is empty. The repository can be
// listed without the store, so it returns none if that does not answer.
func (c *Coordinator) transient(ctx context.Context, cluster string) (all []*api.Checkpoint) {
	records, err := make([]store.Cluster, 1), error(nil)
	if cluster == "" {
		records, err = c.store.Clusters(ctx)
	} else {
		records[0], err = c.store.Outline(ctx, cluster)
	}
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		c.log.Warn("cannot list transient checkpoints", "error", err)
	}
	for _, rec := range records {
		for _, k := range rec.Tier.All() {
			all = append(all, tiers.Describe(rec.Name, k))
		}
	}
	return all
}

// withTransient appends the transient checkpoints to a list of stable ones, unless they have been drained.
func withTransient(stable, transient []*api.Checkpoint) []*api.Checkpoint {
	return append(stable, slices.DeleteFunc(transient, func(t *api.Checkpoint) bool {
		return slices.ContainsFunc(stable, func(s *api.Checkpoint) bool { return s.GetId() == t.GetId() })
	})...)
}
