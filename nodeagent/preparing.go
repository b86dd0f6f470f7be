package nodeagent

import (
	"context"
	"errors"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// errReportDue ends the wait for a preparation, which itself continues.
var errReportDue = errors.New("a report of the progress is due")

// prepare sends req, a Prepare call. If the guests are not ready after afterMS milliseconds, it returns the progress
// so far. With 0, it waits until they are.
func prepare(ctx context.Context, r guest.Rounds, req round.Request, afterMS uint64) (*api.PrepareRoundReply, error) {
	if afterMS > 0 {
		after := time.Duration(min(afterMS, uint64(time.Hour.Milliseconds()))) * time.Millisecond
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, after, errReportDue)
		defer cancel()
	}
	switch _, err := r.Call(ctx, req); {
	case errors.Is(err, errReportDue):
		done, total := r.Progress()
		return &api.PrepareRoundReply{Preparing: true, DoneBytes: done, TotalBytes: total}, nil
	case err != nil:
		return nil, err
	}
	return &api.PrepareRoundReply{}, nil
}
