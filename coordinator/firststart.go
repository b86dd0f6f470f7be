package coordinator

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/archive"
	"fermata/coordinator/store/etcdstore"
)

// firstStartBudget bounds the question to etcd. Without an answer, the start is not known to be the first.
const firstStartBudget = 10 * time.Second

// createRepository creates a missing repository if no coordinator has ever used the etcd of client.
func (c *Coordinator) createRepository(ctx context.Context, client *clientv3.Client) {
	created, err := archive.CreateAtFirstStart(ctx, c.cfg.Repository, func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, firstStartBudget)
		defer cancel()
		unused, err := etcdstore.Unused(ctx, client, c.cfg.Etcd.Prefix)
		return err == nil && unused
	})
	if err != nil {
		c.log.Warn("cannot create the repository", "repository", c.cfg.Repository.Dir, "error", err)
	} else if created {
		c.log.Warn("created an empty repository, because this is the first start", "repository", c.cfg.Repository.Dir)
	}
}
