package coordinator

import (
	"context"

	"fermata/coordinator/revocation"
	"fermata/protocol/api"
)

func (c *Coordinator) revocations() revocation.List {
	return revocation.List{Identity: c.cfg.Identity, Store: c.store, Logger: c.log}
}

func (s *operatorServer) GetRevocations(ctx context.Context, _ *api.GetRevocationsRequest,
) (*api.RevocationList, error) {
	return s.c.revocations().Get(ctx)
}

func (s *operatorServer) PutRevocations(ctx context.Context, req *api.RevocationList) (*api.RevocationList, error) {
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.RevocationList, error) {
		return s.c.revocations().Put(ctx, l.term.Fence(), l.history, req.GetCrl())
	})
}
