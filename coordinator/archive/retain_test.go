package archive

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/store"
	"fermata/imageio/prune"
)

// TestSpare uses six checkpoints, an hour apart, of which a rule keeps only the newest.
func TestSpare(t *testing.T) {
	begin := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, tc := range []struct {
		name    string
		created int    // hours after begin
		since   uint64 // epoch of the latest start or restart
		damaged uint64
		want    string
	}{
		{"one incarnation", 0, 1, 0, "6"},
		{"started afresh", 0, 5, 0, "4 6"},
		{"started afresh, after a damaged checkpoint", 0, 5, 4, "3 6"},
		{"created again", 3, 5, 0, "1 2 4 6"},
	} {
		all := make([]prune.Decision, 6)
		for i := range all {
			epoch := uint64(i + 1)
			all[i] = prune.Decision{Epoch: epoch, Created: begin.Add(time.Duration(epoch) * time.Hour), Damaged: epoch == tc.damaged, Keep: epoch == 6}
		}
		spare(store.Cluster{Created: begin.Add(time.Duration(tc.created) * time.Hour), Since: tc.since}, all)
		var kept []string
		for _, d := range all {
			if d.Keep {
				kept = append(kept, fmt.Sprint(d.Epoch))
			}
		}
		if got := strings.Join(kept, " "); got != tc.want {
			t.Errorf("%s: kept %s, want %s", tc.name, got, tc.want)
		}
	}
}

func TestSpare_UsesEpochsAndNotClocks(t *testing.T) {
	var c store.Cluster
	c.Created = time.Now().Add(time.Hour) // by a clock that was ahead
	c.Replace(store.Successor{Epoch: 2}, c.Created)
	c.Replace(store.Successor{Epoch: 7, Checkpoint: 4}, time.Now())
	var all []prune.Decision
	for _, epoch := range []uint64{1, 3, 4, 5, 6, 8} {
		all = append(all, prune.Decision{Epoch: epoch, Created: time.Now()})
	}
	spare(c, all)
	var kept []uint64
	for _, d := range all {
		if d.Keep {
			kept = append(kept, d.Epoch)
		}
	}
	if got, want := fmt.Sprint(kept), "[1 4 6]"; got != want {
		t.Errorf("kept %s, want %s: an earlier cluster's, that of the rollback, and the newest before it", got, want)
	}
}

// The answer to the commit of checkpoint 4 was lost, so transient ones still build on 3.
func TestSpare_KeepsTheBaseOfFutureTransientCheckpoints(t *testing.T) {
	var c store.Cluster
	c.Tier.Base = 3
	all := []prune.Decision{{Epoch: 2}, {Epoch: 3}, {Epoch: 4, Keep: true}}
	if spare(c, all); all[0].Keep || !all[1].Keep {
		t.Errorf("%+v, want only checkpoint 2 to be deleted", all)
	}
}
