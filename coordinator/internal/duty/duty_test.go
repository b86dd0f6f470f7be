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
