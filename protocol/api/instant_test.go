package api

import (
	"math"
	"testing"
	"time"
)

func TestDelay_IsBoundedWhateverTheClockSays(t *testing.T) {
	const ms = time.Millisecond
	sent := time.Unix(1_800_000_000, 0)
	for name, c := range map[string]struct{ lead, clock, want time.Duration }{
		"on time":         {lead: 200 * ms, clock: 30 * ms, want: 170 * ms},
		"arrives late":    {lead: 200 * ms, clock: 300 * ms},
		"clock is ahead":  {lead: 200 * ms, clock: time.Hour},
		"clock is behind": {lead: 200 * ms, clock: -time.Hour, want: 200 * ms},
		"has passed":      {lead: -ms, clock: -time.Hour},
		"too far away":    {lead: time.Hour, want: LongestCutDelay},
	} {
		var req CutRoundRequest
		req.SetInstant(sent.Add(c.lead), sent)
		if got := req.Delay(sent.Add(c.clock)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
	if got := (&CutRoundRequest{AtUnixNs: math.MaxInt64, WithinUs: math.MaxUint64}).Delay(sent); got != LongestCutDelay {
		t.Errorf("largest values: %s, want %s", got, LongestCutDelay)
	}
}
