package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
)

// exchanging waits until every guest has received further datagrams and has gone round its disk. It fails if a
// datagram is missing or has arrived twice, or if a page or record is not what the guest remembers.
func (r *rig) exchanging(budget time.Duration) {
	r.Helper()
	type state struct {
		canary guests.CanaryStatus
		dirty  guests.Dirty
	}
	first := map[string]state{}
	err := r.consoles().Await(r.Context(), budget, "datagrams and records", func(all map[string][]byte) (bool, error) {
		done := true
		for name, console := range all {
			now := state{dirty: lastDirty(console)}
			labrun.Each(console, func(l guests.Line) {
				if status, ok := l.Body.(guests.CanaryStatus); ok {
					now.canary = status
				}
			})
			if c, d := now.canary, now.dirty; c.Missing+c.Doubled+c.Reordered+c.Corrupt+d.Bad+d.BadRecords > 0 {
				return false, fmt.Errorf("guest %s of %s reports %+v", name, r.cluster, now)
			}
			from, known := first[name]
			if !known && now.canary.Received > 0 && now.dirty.Records > 0 {
				first[name] = now
			}
			done = done && known && now.canary.Received > from.canary.Received &&
				now.dirty.Records > from.dirty.Records+baseRecords
		}
		return done, nil
	})
	if err != nil {
		r.Fatal(err)
	}
}

// TestLong_Branch_SharesMemoryWithItsSibling starts two branches of one checkpoint on the same nodes. Their guests
// check every page that they write, so they would notice a write of the other. It takes about 1 minute.
func TestLong_Branch_SharesMemoryWithItsSibling(t *testing.T) {
	r := newRestoreRig(t)
	from := r.checkpoint("--mode", "live").ID
	generations := map[string]bool{r.machine("g1").Fingerprint.GenerationID: true}
	r.must(nil, "cluster", "stop", r.cluster)

	var report struct{ Branches []restored }
	r.must(&report, "branch", from, "--as", "twig", "--count", "2", "--on", "g1=n1,g2=n2", "-o", "json")
	var bases []os.FileInfo
	var last restoreRig
	for i, restart := range report.Branches {
		r.wantWay(restart, api.WayShared)
		branch := *r.rig
		branch.cluster = fmt.Sprint("twig-", i+1)
		last = restoreRig{rig: &branch}
		last.exchanging(stepBudget)
		machine := last.machine("g1")
		generations[machine.Fingerprint.GenerationID] = true
		paths, err := filepath.Glob(filepath.Join(filepath.Dir(machine.MemoryPath), "base-0-*"))
		if err != nil || len(paths) == 0 {
			t.Fatalf("shared memory of %s: %v, %v", branch.cluster, paths, err)
		}
		base, err := os.Stat(paths[0])
		r.check(err)
		bases = append(bases, base)
	}
	if len(bases) != 2 || !os.SameFile(bases[0], bases[1]) {
		t.Fatalf("%d branches, want two with one file for their memory", len(bases))
	}
	if len(generations) != 3 {
		t.Errorf("the original and its two branches have the generation IDs %v", generations)
	}

	r.must(nil, "cluster", "stop", "twig-1")
	r.must(nil, "cluster", "delete", "twig-1")
	last.checkpoint("--mode", "live", "--audit")
	last.exchanging(stepBudget)
}
