package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/guests/quick"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/protocol/mustrun"
)

// A second load counts in the guest. It must be begun once on each path, and go on from one state to the next.
const (
	counter = "load:\n  - {in: g2, run: 'echo >>/tmp/begun; while sleep 0.05; do echo >>/tmp/count; done'}\n"
	counted = "checks:\n  - {in: g2, run: 'rm -f /tmp/count; until test -e /tmp/count; do sleep 0.05; done; " +
		"test $(wc -l </tmp/begun) = 1'}\n"
)

// TestLong_Explore finds the bug of the sample shipper, shrinks its path, and explores the repaired program. It takes
// about 10 minutes.
func TestLong_Explore(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD)
	ctx, out := t.Context(), t.TempDir()
	samples, err := quick.Stage(ctx, "../..", mustrun.GuestDir(t), t.TempDir(), quick.Shipper())
	must(t, err)
	lab, err := labrun.NewScratch(ctx, "", name, 2)
	must(t, err)
	t.Cleanup(func() { must(t, lab.End()) })
	file := filepath.Join(samples, "shipper.yaml")

	// On a busy machine, short faults may hit nothing.
	c, err := lab.Search(ctx, t.Output(), "explore", file, out,
		"--set", "BUG=first-segment", "--set", "FOR=1s", "--plans", "400")
	if err != nil || c.Failed == 0 {
		t.Fatalf("%+v, %v, want a failure", c.Tally, err)
	}
	var s printed.Shrunk
	must(t, lab.Command(ctx, t.Output(), &s, "campaign", "shrink", out, "--tries", "3", "--budget", "24", "-o", "json"))
	if len(s.Plan.Faults) != 3 {
		t.Fatalf("the path %q has shrunk to %q", s.Before, s.Plan.Faults)
	}
	for i, want := range []string{"disk-error guests=g1", "drop guests=g1", "disk-error guests=g2"} {
		if !strings.HasPrefix(s.Plan.Faults[i], want) {
			t.Errorf("fault %d of %q is not %s", i+1, s.Plan.Faults, want)
		}
	}

	text, err := os.ReadFile(file)
	must(t, err)
	extended := strings.NewReplacer("load:\n", counter, "checks:\n", counted).Replace(string(text))
	must(t, os.WriteFile(file, []byte(extended), 0o600))
	c, err = lab.Search(ctx, t.Output(), "explore", file, t.TempDir(), "--set", "FOR=1s", "--plans", "50")
	deep := 0
	for _, p := range c.Plans {
		if len(p.Faults) > 1 {
			deep += p.Passed
		}
	}
	if err != nil || c.Failed > 0 || deep == 0 {
		t.Errorf("%+v, %v, want no failure, and paths of several faults that pass", c.Plans, err)
	}

	// The pause keeps the guest from saying that its load has ended.
	broken := strings.NewReplacer("load:\n", "load:\n  - {in: g2, run: sleep --no-such-flag}\n",
		"\ndraw:", "\nplans: [{faults: [{kind: pause, guests: g2, for: 50ms, phase: 1}]}]\ndraw:").Replace(string(text))
	must(t, os.WriteFile(file, []byte(broken), 0o600))
	c, err = lab.Campaign(ctx, t.Output(), file, t.TempDir(), "--plans", "0", "--repeat", "3")
	if err != nil || c.Inconclusive != 3 || !strings.Contains(c.Plans[0].Reason, "no-such-flag") {
		t.Errorf("%+v, %v, want that a broken load is noticed", c, err)
	}
}
