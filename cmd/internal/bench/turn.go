package bench

import (
	"context"
	"fmt"
	"time"

	"fermata/cmd/internal/retryable"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// turnPatience is how long to ask for the turn. The coordinator takes a moment to notice that its holder has ended.
	turnPatience = time.Second
	// cleanBudget limits the removal of a cluster and its checkpoints, which may wait for an election or a restart.
	cleanBudget = 5 * time.Minute
	retryPause  = 200 * time.Millisecond
)

// turn is the time in which no other benchmark runs, so that the cluster of a benchmark is ours to remove. It outlasts
// an interrupt.
type turn struct {
	ctx context.Context // ends with the turn
	end func()
}

func takeTurn(ctx context.Context, op api.OperatorClient) (t *turn, err error) {
	err = retryable.Busy.Retry(ctx, retryable.Pace{Pause: retryPause, Patience: turnPatience}, func() (err error) {
		t, err = tryTurn(ctx, op)
		return err
	})
	if retryable.Busy.Has(err) && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return t, err
}

func tryTurn(ctx context.Context, op api.OperatorClient) (*turn, error) {
	// This finds the leader, and has a time limit.
	if _, err := op.ListNodes(ctx, &api.ListNodesRequest{}); err != nil {
		return nil, err
	}
	held, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })()
	stream, err := op.HoldBench(held, &api.HoldBenchRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		cancel(nil)
		return nil, err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, err := stream.Recv()
		cancel(fault.New(fault.Unavailable, "the coordinator was lost: %v", err))
	}()
	return &turn{held, func() { cancel(nil); <-ended }}, nil
}

// cleanUp removes all that a benchmark has made, even if ctx has ended. If the turn is over, it takes a new one.
func (t *turn) cleanUp(ctx context.Context, op api.OperatorClient) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanBudget)
	defer cancel()
	if err = context.Cause(t.ctx); err == nil {
		_, err = remove(ctx, op)
	}
	if err != nil && t.ctx.Err() != nil {
		_ = wait.Until(ctx, time.Second, func() (bool, error) { // err is the better reason
			if t, err = takeTurn(ctx, op); err != nil { // the coordinator may be restarting
				return !retryable.Outage.Has(err), nil
			}
			defer t.end()
			_, err = remove(ctx, op)
			return err == nil || t.ctx.Err() == nil, nil
		})
	}
	if err != nil {
		return fault.WithHint(fmt.Errorf("remove cluster %s and its checkpoints: %w", clusterName, err),
			"fermata bench --clean tries again")
	}
	return nil
}
