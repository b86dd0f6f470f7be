package coordinator

import (
	"context"
	"errors"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Inject implements api.OperatorServer.
func (s *operatorServer) Inject(ctx context.Context, req *api.InjectRequest) (*api.Injection, error) {
	err := errors.Join(store.CheckName("cluster", req.GetCluster()), checkRequestID(req.GetRequestId()))
	if err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Injection, error) {
		return l.injector.Inject(ctx, req)
	})
}

// ListInjections implements api.OperatorServer.
func (s *operatorServer) ListInjections(ctx context.Context, req *api.ListInjectionsRequest) (*api.Injections, error) {
	if err := store.CheckName("cluster", req.GetCluster()); err != nil {
		return nil, err
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Injections, error) {
		return l.injector.List(ctx, req.GetCluster())
	})
}

// ClearInjections implements api.OperatorServer.
func (s *operatorServer) ClearInjections(
	ctx context.Context, req *api.ClearInjectionsRequest,
) (*api.Injections, error) {
	if err := store.CheckName("cluster", req.GetCluster()); err != nil {
		return nil, err
	}
	if n := len(req.GetIds()); n > maxRestrictions {
		return nil, fault.New(fault.Invalid, "ids: %d, at most %d", n, maxRestrictions)
	}
	return led(ctx, s.c, func(ctx context.Context, l *leadership) (*api.Injections, error) {
		return l.injector.Clear(ctx, req.GetCluster(), req.GetIds())
	})
}
