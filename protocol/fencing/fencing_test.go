package fencing_test

import (
	"testing"
	"time"

	"fermata/protocol/fencing"
)

// When the coordinator's wait is over, the slowest node that the rule allows has fenced its guests.
func TestWait_OutlastsTheSlowestNode(t *testing.T) {
	for policy, want := range map[fencing.Policy]fencing.State{fencing.Isolate: fencing.Isolated, fencing.End: fencing.Ended} {
		for _, ttl := range []time.Duration{time.Second, 10 * time.Second, time.Hour} {
			age := (policy.Wait(ttl) - fencing.Reaction) * fencing.Drift / (fencing.Drift + 1)
			if got := policy.StateAt(age, ttl); got != want {
				t.Errorf("%s with a lease of %s: state %d after %s, want %d", policy, ttl, got, age, want)
			}
		}
	}
}

func TestStateAt_SparesGuestsAsLongAsItMay(t *testing.T) {
	const ttl = 10 * time.Second
	for _, c := range []struct {
		policy fencing.Policy
		age    time.Duration
		want   fencing.State
	}{
		{fencing.Off, time.Hour, fencing.Connected},
		{fencing.Isolate, ttl - 1, fencing.Connected},
		{fencing.Isolate, time.Hour, fencing.Isolated},
		{fencing.End, ttl - 1, fencing.Connected},
		{fencing.End, 3*ttl - 1, fencing.Isolated},
	} {
		if got := c.policy.StateAt(c.age, ttl); got != c.want {
			t.Errorf("%s after %s: state %d, want %d", c.policy, c.age, got, c.want)
		}
	}
}
