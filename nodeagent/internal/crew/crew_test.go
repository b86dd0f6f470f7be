package crew

import (
	"context"
	"errors"
	"io/fs"
	"testing"
)

func TestCrew_KeepsAnErrorFromTheOtherCalls(t *testing.T) {
	c, ctx := New(t.Context())
	var seen error
	c.Go(func() error {
		<-ctx.Done()
		seen = context.Cause(ctx)
		return seen
	})
	c.Go(func() error { return fs.ErrNotExist })
	if err := c.Wait(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Wait returned %v, want the first error", err)
	}
	if !errors.Is(seen, context.Canceled) || errors.Is(seen, fs.ErrNotExist) {
		t.Errorf("the other call was cancelled with %v, want no word of the error", seen)
	}
}

func TestCrew_PassesOnTheCauseOfItsCaller(t *testing.T) {
	outer, cancel := context.WithCancelCause(t.Context())
	c, ctx := New(outer)
	c.Go(func() error {
		<-ctx.Done()
		return context.Cause(ctx)
	})
	cause := errors.New("the budget is used up")
	cancel(cause)
	if err := c.Wait(); !errors.Is(err, cause) {
		t.Errorf("Wait returned %v, want %v", err, cause)
	}
}
