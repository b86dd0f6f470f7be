package nodeagent

import (
	"context"
	"errors"
	"testing"

	"fermata/nodeagent/guest"
	"fermata/protocol/round"
)

// endlessRounds is a member whose guests never get ready.
type endlessRounds struct{ guest.Rounds }

func (endlessRounds) Progress() (done, total uint64) { return 1 << 40, 2 << 40 }

func (endlessRounds) Call(ctx context.Context, _ round.Request) ([]byte, error) {
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

func TestPrepare_ReportsProgressOnlyIfAsked(t *testing.T) {
	reply, err := prepare(t.Context(), endlessRounds{}, round.Request{}, 1)
	if err != nil || !reply.GetPreparing() || reply.GetDoneBytes() != 1<<40 || reply.GetTotalBytes() != 2<<40 {
		t.Errorf("prepare: %v, %v; want the progress", reply, err)
	}
	// A coordinator that does not ask would take any answer for "ready".
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if reply, err := prepare(ctx, endlessRounds{}, round.Request{}, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("prepare: %v, %v; want no answer", reply, err)
	}
}
