package attempt_test

import (
	"context"
	"errors"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/fault"
)

func working(work func(context.Context) (int, error)) func(*attempt.Config) {
	return func(c *attempt.Config) {
		c.WorksIn, c.Work = "g1", func(ctx context.Context, _ string) (int, error) { return work(ctx) }
	}
}

func TestWork_PausesBeforeTheLastCheckpointAndEndsTheJob(t *testing.T) {
	s := newSite(t)
	first, late := s.admit(uid, "7", s.nodes[:2]...), false
	first.script(working(func(ctx context.Context) (int, error) {
		<-ctx.Done()
		late = first.said("taking a last checkpoint")
		return 0, ctx.Err()
	})).running().preempt()
	if late {
		t.Error("the work could show output that the last checkpoint lacks")
	}

	// A denial from the work must not pass for the end of the job's certificate.
	full := fault.New(fault.Denied, "cannot write the results")
	second := s.admit(uid, "7", s.nodes[:2]...)
	second.script(working(func(context.Context) (int, error) { return 0, attempt.Unsaved{Err: full} }))
	if _, err := second.wait(); !errors.Is(err, full) || !second.said("took") {
		t.Errorf("the attempt has ended with %v, want %v after a checkpoint", err, full)
	}
	second.epilog(second.nodes...)

	third := s.admit(uid, "8", s.nodes[1:]...).script(working(func(context.Context) (int, error) { return 5, nil }))
	result, err := third.wait()
	if err != nil || result.Outcome != attempt.Finished || result.Status != 5 || !third.said("restarted") {
		t.Errorf("the attempt has ended with %+v and %v, want status 5 after a restart", result, err)
	}
}
