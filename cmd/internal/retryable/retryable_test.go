package retryable_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fermata/cmd/internal/retryable"
	"fermata/protocol/fault"
)

// Rows build on each other, so a change to one must not reach a job or a campaign unnoticed.
func TestTable(t *testing.T) {
	const transient = "busy unavailable aborted deadline unknown stale"
	classes := map[string]fault.Class{
		"invalid": fault.Invalid, "not-found": fault.NotFound, "exists": fault.Exists, "stale": fault.Stale,
		"busy": fault.Busy, "unavailable": fault.Unavailable, "no-space": fault.NoSpace, "mismatch": fault.Mismatch,
		"corrupt": fault.Corrupt, "aborted": fault.Aborted, "deadline": fault.Deadline, "unknown": fault.Unknown,
		"denied": fault.Denied, "internal": fault.Internal,
	}
	if len(classes) != len(fault.Classes()) {
		t.Fatal("there is a new class of errors; decide for each row whether it is retryable")
	}
	for name, row := range map[string]struct {
		set  retryable.Set
		want string
	}{
		"Busy":       {retryable.Busy, "busy"},
		"Conflict":   {retryable.Conflict, "busy aborted"},
		"Outage":     {retryable.Outage, "unavailable deadline unknown stale"},
		"Transient":  {retryable.Transient, transient},
		"JobCommand": {retryable.JobCommand, "busy unavailable aborted unknown stale"},
		"JobCall":    {retryable.JobCall, transient + " no-space internal"},
		"JobWatch":   {retryable.JobWatch, transient + " no-space internal corrupt mismatch"},
		"JobConsole": {retryable.JobConsole, transient + " internal denied"},
		"JobRescue":  {retryable.JobRescue, transient + " no-space internal corrupt mismatch exists not-found"},
		"TrialLogin": {retryable.TrialLogin, transient + " no-space internal corrupt mismatch exists denied"},
	} {
		for word, class := range classes {
			err := fmt.Errorf("call: %w", fault.New(class, "refused"))
			if want := slices.Contains(strings.Fields(row.want), word); row.set.Has(err) != want {
				t.Errorf("%s has %s: %t, want %t", name, word, !want, want)
			}
		}
		if row.set.Has(nil) {
			t.Errorf("%s repeats a call that has succeeded", name)
		}
	}
}

func TestRetry(t *testing.T) {
	const s = time.Second
	busy, final := fault.New(fault.Busy, "busy"), fault.New(fault.Unknown, "no answer")
	for name, c := range map[string]struct {
		pace       retryable.Pace
		fifth, err error // the first four tries find the cluster busy
		tries      string
	}{
		"success":  {retryable.Pace{Pause: s}, nil, nil, "[0s 1s 2s 3s 4s]"},
		"final":    {retryable.Pace{Pause: s, LongestPause: 3 * s}, final, final, "[0s 1s 3s 6s 9s]"},
		"patience": {retryable.Pace{Pause: 2 * s, Patience: 3 * s}, nil, busy, "[0s 2s 4s]"},
		"context":  {retryable.Pace{Pause: 7 * s}, nil, busy, "[0s 7s]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*s)
			defer cancel()
			var tries []time.Duration
			begun := time.Now()
			err := retryable.Busy.Retry(ctx, c.pace, func() error {
				if tries = append(tries, time.Since(begun)); len(tries) < 5 {
					return busy
				}
				return c.fifth
			})
			if !errors.Is(err, c.err) || fmt.Sprint(tries) != c.tries {
				t.Errorf("%s: %v after tries at %v, want %v after %s", name, err, tries, c.err, c.tries)
			}
		})
	}
}
