package walker

import (
	"slices"
	"strings"
	"testing"

	"fermata/experiments/walk/internal/plan"
)

func TestDisturbances_NameSteps(t *testing.T) {
	for _, d := range disturbances {
		for name := range strings.FieldsSeq(d.steps) {
			if !slices.Contains(Names(), name) {
				t.Errorf("there is no step %s", name)
			}
		}
	}
	for _, s := range steps {
		if s.role == plan.Fault && len(disturbancesOf(s.name)) == 0 {
			t.Errorf("the fault %s needs a row in disturbances", s.name)
		}
	}
}

func TestExplains(t *testing.T) {
	for _, c := range []struct {
		beside string
		status int
		said   string
		want   bool
	}{
		{"repo-full", statusNoSpace, "the repository is full", true},
		{"kill-agent", statusNoSpace, "the repository is full", false},
		{"kill-agent", statusUnavailable, "node n1 is lost", true},
		{"kill-agent", 1, "unexpected EOF", false},
		{"repo-absent", statusNotFound, "cluster w has no checkpoint", false},
		{"prune", statusAborted, "round w@3 aborted", false},
		{"prune cancel", statusInterrupted, "", true},
		{"slow-storage", statusDeadline, "node n1 is silent", false},
		{"", statusBusy, "", false},
	} {
		if got := explains(strings.Fields(c.beside), &refusal{status: c.status, said: c.said}); got != c.want {
			t.Errorf("%q explains status %d (%s): %t, want %t", c.beside, c.status, c.said, got, c.want)
		}
	}
}
