package inventory

import (
	"slices"
	"testing"
	"time"
)

func TestOverdue_NamesOnlyNodesThatMayBeLost(t *testing.T) {
	r := newRegistry(t)
	long := time.Now().Add(-r.cfg.LeaseTTL * 2 / 3)
	r.heard = map[string]time.Time{"punctual": time.Now(), "late": long, "lost": long}
	r.lost["lost"] = long
	got := r.overdue([]string{"punctual", "of an earlier term"})
	if slices.Sort(got); !slices.Equal(got, []string{"late", "of an earlier term"}) {
		t.Errorf("overdue: %q", got)
	}
}
