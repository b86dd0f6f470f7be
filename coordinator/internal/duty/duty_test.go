package duty_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/internal/duty"
	"fermata/protocol/fault"
)

func TestRoster_KnowsSuccessesAndFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var roster duty.Roster
		var log strings.Builder
		results, wake, begun := make(chan error), make(chan struct{}, 1), time.Now()
		go roster.Serve(t.Context(), duty.Duty{
			Name: "work", Retry: time.Hour, Wake: wake, Log: hclog.New(&hclog.LoggerOptions{Output: &log}),
			Do: duty.Every(time.Minute, func(context.Context) error { return <-results }),
		})
		full, busy := errors.New("no space"), fault.New(fault.Busy, "a round runs")
		for i, step := range []struct {
			result        error
			at, succeeded time.Duration
			failing       int
			wakes         bool
		}{
			{result: nil},
			{result: busy, at: time.Minute},
			{result: full, at: 61 * time.Minute, failing: 1},
			{result: full, at: 121 * time.Minute, failing: 1},
			{result: busy, at: 181 * time.Minute, failing: 1, wakes: true},
			{result: nil, at: 241 * time.Minute, succeeded: 241 * time.Minute},
			{result: full, at: 241 * time.Minute, succeeded: 241 * time.Minute, failing: 1},
			{result: duty.Lasting(full), at: 301 * time.Minute, succeeded: 241 * time.Minute, failing: 1},
			{result: duty.ErrDone, at: 302 * time.Minute, succeeded: 241 * time.Minute},
		} {
			results <- step.result
			synctest.Wait()
			got, at := roster.States()[0], time.Since(begun)
			if at != step.at || got.Succeeded.Sub(begun) != step.succeeded || got.Failing != step.failing {
				t.Fatalf("step %d, after %s: %+v, want %+v", i, at, got, step)
			}
			if step.wakes {
				wake <- struct{}{}
			}
		}
		if n := strings.Count(log.String(), "no space"); n != 2 {
			t.Errorf("two series of failures are logged %d times:\n%s", n, &log)
		}
	})
}

func TestRoster_CountsAHangAsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var roster duty.Roster
		var log strings.Builder
		results := make(chan error)
		go roster.Serve(t.Context(), duty.Duty{
			Name: "work", Log: hclog.New(&hclog.LoggerOptions{Output: &log}),
			Do: duty.Every(time.Hour, func(context.Context) error { return <-results }),
		})
		after := func(d time.Duration, failing int, what string) {
			time.Sleep(d)
			if synctest.Wait(); roster.States()[0].Failing != failing {
				t.Errorf("%s: %+v, want %d failing", what, roster.States(), failing)
			}
		}
		after(duty.Brief-time.Second, 0, "while it is slow")
		after(time.Second, 1, "while it hangs")
		if !strings.Contains(log.String(), "needs attention") {
			t.Errorf("the log does not report the hang: %q", &log)
		}
		results <- nil
		after(time.Hour, 0, "after its success and a long pause")
		results <- duty.Lasting(fault.New(fault.Busy, "a round runs"))
		after(0, 0, "while it waits for its turn")
	})
}
