package nodeconn

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// maxAttempts bounds how often a call is sent that may have reached its node. A node that
// crashes because of a call must not receive it forever.
const maxAttempts = 6

// ReachBudget is how long a node may refuse connections before a caller gives up on it. An
// agent restarts within two seconds, and within ten even if its node is busy. A longer outage
// rarely ends while a caller waits.
const ReachBudget = 10 * time.Second

// Pauses between attempts. The first is short, because most lost answers are due to a
// broken connection that is replaced at once.
const (
	firstPause = 50 * time.Millisecond
	longPause  = time.Second
)

// errSilent is the cause with which a call ends that its node did not answer in time.
var errSilent = errors.New("no answer in time")

// Ask makes one call and waits for its answer, for at most timeout in total. It repeats the
// call if the answer was lost or the node could not be reached.
//
// On error, class Unknown means that the node may have executed the call.
func Ask[T any](ctx context.Context, timeout time.Duration, call func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := within(ctx, timeout)
	defer cancel()
	return again(ctx, timeout, func() (T, error) { return call(ctx) })
}

// Once makes a single attempt of a call, for callers that have their own rules for
// repeating it.
func Once[T any](ctx context.Context, timeout time.Duration, call func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := within(ctx, timeout)
	defer cancel()
	answer, err := call(ctx)
	return answer, silentOr(ctx, timeout, err)
}

// within returns a context that is cancelled after timeout. It has no deadline, because
// gRPC would send a deadline to the node, whose clock could then end the call with an error
// that looks like an answer. See TestAsk_HangingNodeIsUnknown.
func within(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(timeout, func() { cancel(errSilent) })
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// Follow opens a stream and passes every message to each until the stream ends without an
// error. silence bounds the wait for the next message. If the stream breaks, Follow opens
// it again, and each receives all messages from the beginning.
func Follow[M any](ctx context.Context, silence time.Duration, open func(ctx context.Context) (grpc.ServerStreamingClient[M], error), each func(*M)) error {
	_, err := again(ctx, silence, func() (struct{}, error) {
		return struct{}{}, followOnce(ctx, silence, open, each)
	})
	return err
}

func followOnce[M any](ctx context.Context, silence time.Duration, open func(ctx context.Context) (grpc.ServerStreamingClient[M], error), each func(*M)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	alarm := time.AfterFunc(silence, func() { cancel(errSilent) })
	defer alarm.Stop()
	stream, err := open(ctx)
	if err != nil {
		return silentOr(ctx, silence, err)
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return silentOr(ctx, silence, err)
		}
		alarm.Reset(silence)
		each(m)
	}
}

// again repeats attempt while its outcome is unknown or the node cannot be reached. Unlike
// wait.Backoff, it returns to the shortest pause when the node begins to refuse connections.
func again[T any](ctx context.Context, patience time.Duration, attempt func() (T, error)) (T, error) {
	var refusedSince time.Time // zero: the last attempt reached the node
	sent, pause := 0, firstPause
	for {
		answer, err := attempt()
		if err == nil {
			return answer, nil
		}
		err = silentOr(ctx, patience, err)
		if ctx.Err() != nil || errors.Is(err, errSilent) || !mayAskAgain(err) {
			return answer, err
		}
		switch {
		case fault.ClassOf(err) != fault.Unavailable:
			refusedSince = time.Time{}
			if sent++; sent == maxAttempts {
				return answer, err
			}
		case refusedSince.IsZero():
			refusedSince, pause = time.Now(), firstPause
		case time.Since(refusedSince) > ReachBudget:
			return answer, err
		}
		if wait.For(ctx, pause) != nil {
			return answer, silentOr(ctx, patience, err)
		}
		pause = min(2*pause, longPause)
	}
}

// mayAskAgain reports whether err leaves it open what the node did.
func mayAskAgain(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Unknown, fault.Unavailable:
		return true
	default:
		return false
	}
}

// silentOr replaces err if this side ended the wait: by the silence of the node, or by the
// cause with which the caller's context ended.
func silentOr(ctx context.Context, patience time.Duration, err error) error {
	if err == nil || errors.Is(err, errSilent) {
		return err
	}
	cause := context.Cause(ctx)
	switch {
	case ctx.Err() == nil:
		return err
	case errors.Is(cause, errSilent):
		if mayAskAgain(err) && !errors.Is(err, context.Canceled) {
			return fault.New(fault.ClassOf(err), "%w within %s: %w", errSilent, patience, err)
		}
		return fault.New(fault.Unknown, "%w (%s)", errSilent, patience)
	case mayAskAgain(err):
		return fault.Wrap(fault.Unknown, cause, "no answer yet")
	}
	return err
}
