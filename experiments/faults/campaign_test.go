package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/printed"
)

// twoFaults has one that matters. Both precede the load and outlast it, so the verdict does not depend on speed.
const twoFaults = `checkpoint: %s
load: [{in: g1, type: load 1 0s, expect: ok done, forbid: STALE READ, check: true, timeout: 5m}]
duration: load
confirm: 0
plans:
  - faults:
      - {kind: duplicate, port: 7000, for: 1h}
      - {kind: disk-error, guests: g1, disk: data, for: 1h}
`

func (r *rig) findsAndShrinks(t *testing.T) {
	file, out := filepath.Join(t.TempDir(), "two.yaml"), filepath.Join(t.TempDir(), "results")
	must(t, os.WriteFile(file, fmt.Appendf(nil, twoFaults, r.planted), 0o600))
	c, err := r.lab.Campaign(t.Context(), t.Output(), file, out, "--rollback")
	if err != nil || c.Failed != 1 {
		t.Fatalf("%+v, %v, want a failed trial", c, err)
	}
	console, err := os.ReadFile(filepath.Join(out, "trials", "1", "g1.log"))
	if !strings.Contains(string(console), "STALE READ") {
		t.Errorf("the trial has kept the console %q, %v", console, err)
	}
	var s printed.Shrunk
	must(t, r.lab.Command(t.Context(), t.Output(), &s,
		"campaign", "shrink", out, "--rollback", "--tries", "1", "--budget", "3", "-o", "json"))
	if len(s.Plan.Faults) != 1 || !strings.HasPrefix(s.Plan.Faults[0], "disk-error") || s.Plan.Failed != 1 {
		t.Errorf("%+v, want only the error of the disk", s)
	}
}

func (r *rig) passesWhenRepaired(t *testing.T) {
	file := filepath.Join(t.TempDir(), "two.yaml")
	must(t, os.WriteFile(file, fmt.Appendf(nil, twoFaults, r.repaired), 0o600))
	c, err := r.lab.Campaign(t.Context(), t.Output(), file, filepath.Join(t.TempDir(), "results"), "--rollback")
	if err != nil || c.Passed != 1 || c.Trials() != 1 {
		t.Errorf("%+v, %v, want a trial that passes", c, err)
	}
}

func (r *rig) checksSamples(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(r.samples, "*.yaml"))
	if len(files) == 0 {
		t.Fatalf("no samples: %v", err)
	}
	for _, file := range files {
		must(t, r.lab.Command(t.Context(), io.Discard, nil, "campaign", "check", file))
	}
}

func TestDemo_NeedsTheBugAndItsFix(t *testing.T) {
	for r, expected := range map[row]bool{
		{Buggy: true, Tally: printed.Tally{Failed: 1, Passed: 2}}:       true,
		{Buggy: true, Tally: printed.Tally{Passed: 1, Inconclusive: 2}}: false,
		{Tally: printed.Tally{Passed: 1, Inconclusive: 2}}:              true,
		{Tally: printed.Tally{Failed: 1, Passed: 2}}:                    false,
		{Tally: printed.Tally{Inconclusive: 3}}:                         false,
	} {
		if err := r.surprise(); (err == nil) != expected {
			t.Errorf("%+v: %v", r, err)
		}
	}
}
