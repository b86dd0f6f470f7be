package excuse

import (
	"strings"
	"testing"
)

func TestExplains(t *testing.T) {
	for _, c := range []struct {
		beside string
		status int
		said   string
		want   bool
	}{
		{"repo-full", StatusNoSpace, "the repository is full", true},
		{"kill-agent", StatusNoSpace, "the repository is full", false},
		{"kill-agent", StatusUnavailable, "node n1 is lost", true},
		{"kill-agent", 1, "unexpected EOF", false},
		{"repo-absent", StatusNotFound, "cluster w has no checkpoint", false},
		{"prune", StatusAborted, "round w@3 aborted", false},
		{"prune cancel", StatusInterrupted, "", true},
		{"slow-storage", StatusDeadline, "node n1 is silent", false},
		{"", StatusBusy, "", false},
	} {
		if got := explains(strings.Fields(c.beside), &Refusal{Status: c.status, Said: c.said}); got != c.want {
			t.Errorf("%q explains status %d (%s): %t, want %t", c.beside, c.status, c.said, got, c.want)
		}
	}
}
