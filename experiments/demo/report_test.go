package main

import (
	"testing"

	"fermata/experiments/guests"
)

// TestVerdict gives the demo and its control the results of runs that went wrong in each way.
func TestVerdict(t *testing.T) {
	for name, tc := range map[string]struct {
		change        func(*report)
		demo, control bool // whether they pass
	}{
		"nothing wrong":      {func(*report) {}, true, false},
		"lost":               {func(r *report) { r.setSummary(summaryOf(guests.Totals{Sent: 9, Lost: 1})) }, false, true},
		"duplicated":         {func(r *report) { r.Canary.Doubled = 1 }, false, false},
		"reordered":          {func(r *report) { r.Canary.Reordered = 1 }, false, false},
		"corrupt":            {func(r *report) { r.Canary.Corrupt = 1 }, false, false},
		"nothing sent":       {func(r *report) { r.Canary.Sent = 0 }, false, false},
		"wrong result":       {func(r *report) { r.MPI.Equal = false }, false, false},
		"frame not injected": {func(r *report) { r.FramesInjected-- }, false, false},
		"nothing in flight":  {func(r *report) { r.FramesInjected, r.Checkpoints[0].FramesRecorded = 0, 0 }, false, false},
	} {
		r := &report{Checkpoints: []checkpointLine{{FramesRecorded: 3}}, FramesInjected: 3}
		r.MPI.NativeChecksum = checksum
		r.setSummary(summaryOf(guests.Totals{Sent: 9, Received: 9}))
		tc.change(r)
		if demo, control := r.verdict(false), r.verdict(true); (demo == nil) != tc.demo || (control == nil) != tc.control {
			t.Errorf("%s: the demo says %v, and the control %v", name, demo, control)
		}
	}
}

const checksum = "0123456789abcdef"

// summaryOf returns the summary of a run with the right MPI result and these datagrams.
func summaryOf(totals guests.Totals) guests.Summary {
	return guests.Summary{MPIChecksum: checksum, Totals: totals}
}
