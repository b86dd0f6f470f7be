package record

import (
	"slices"
	"testing"

	"fermata/protocol/api"
)

func TestWarnings_NameTheWorstGuest(t *testing.T) {
	guests := []*api.GuestReport{
		{Name: "a", PauseUs: 5000, SilentUs: 11_000},
		{Name: "b", PauseUs: 5000, SilentUs: 6000, EarlyUs: 4000, LongestWaitUs: 2000},
		{Name: "c", PauseUs: 10_000, HookProblem: "hook after: exit status 1"},
	}
	const hook = "guest c: hook after: exit status 1"
	for timeoutUS, want := range map[uint64][]string{
		0:      {hook},
		12_000: {hook},
		10_000: {hook, "guest b was interrupted for 12ms, but guest_timeout is 10ms (2 guests have such a problem)"},
	} {
		if got := warnings(guests, timeoutUS); !slices.Equal(got, want) {
			t.Errorf("timeout of %d µs: %q, want %q", timeoutUS, got, want)
		}
	}
}
