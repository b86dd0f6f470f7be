package coordinator

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/job"
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// suggestBudget bounds the search for similar names.
const suggestBudget = 2 * time.Second

// suggest adds a similar cluster name as a hint if err says that a cluster does not exist.
func (c *Coordinator) suggest(ctx context.Context, err error) error {
	var missing *store.Missing
	if !errors.As(err, &missing) || missing.What != "cluster" || fault.HintOf(err) != "" || job.Calls(ctx) {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), suggestBudget)
	defer cancel()
	clusters, listErr := c.store.Clusters(ctx)
	if listErr != nil {
		return err
	}
	names := make([]string, len(clusters))
	for i, cl := range clusters {
		names[i] = cl.Name
	}
	return fault.WithHint(err, text.DidYouMean(missing.Name, names))
}

// requireCluster returns an error if a cluster neither exists nor has left any checkpoints.
// Without it, a misspelled name would look like a cluster without checkpoints.
func (c *Coordinator) requireCluster(ctx context.Context, name string) error {
	_, err := c.store.Cluster(ctx, name)
	var missing *store.Missing
	if !errors.As(err, &missing) {
		return err
	}
	left, listErr := c.archive.Clusters(ctx)
	if listErr != nil {
		return err
	}
	return fault.WithHint(err, text.DidYouMean(name, left))
}
