package term

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/internal/duty"
	"fermata/coordinator/store"
)

// Maintain maintains the store until the term ends.
func (t *Term) Maintain(log hclog.Logger) {
	t.Duties.Serve(t.ctx, duty.Duty{
		Name: "etcd", Log: log,
		Do: duty.Every(store.MaintainEvery, func(ctx context.Context) error { return t.store.Maintain(ctx, t.fence) }),
	})
}
