package coordinator

import (
	"context"
	"errors"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Screenshot implements api.OperatorServer.
func (s *operatorServer) Screenshot(ctx context.Context, req *api.ScreenshotRequest) (*api.ScreenshotReply, error) {
	err := errors.Join(store.CheckName("cluster", req.GetCluster()), store.CheckName("guest", req.GetGuest()))
	if err != nil {
		return nil, err
	}
	return s.c.status.Screenshot(ctx, req)
}
