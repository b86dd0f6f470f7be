package assign_test

import (
	"strings"
	"testing"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func TestGuests_AvoidsATierWithAProblem(t *testing.T) {
	broken := node("a", rome)
	broken.Tier = &api.NodeTier{SizeBytes: 1 << 30, Problem: "read-only file system"}
	for transient, want := range map[spec.Interval]string{spec.Never: "a b[", spec.Auto: "b b["} {
		s := twoGuests(t, "vcpus: 1")
		s.Policies.Checkpoint.Transient = transient
		if got := place(s, broken, node("b", rome)); !strings.Contains(got, want) {
			t.Errorf("transient %s: %s, want %s", transient, got, want)
		}
	}
}
