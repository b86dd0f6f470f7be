package trials

import (
	"flag"
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var rewinds = flag.Int("rewinds", 4, "`number` of rollbacks in TestLong_Rewind; the full trial has 200")

func (r restoreRig) pids() (pids []int) {
	_, all := r.shown()
	for _, g := range all {
		pids = append(pids, g.PID)
	}
	return pids
}

// TestLong_Rewind rolls guests back in their own QEMUs, while they write to their disks and exchange datagrams. It
// takes about 1 minute.
func TestLong_Rewind(t *testing.T) {
	r := newRestoreRig(t)
	first := r.checkpoint("--mode", "live").ID
	r.exchanging(stepBudget)
	checkpoints, pids := []string{first, r.checkpoint("--mode", "live").ID}, r.pids()

	r.part("jumps", func(r restoreRig) {
		for i := range *rewinds {
			from := checkpoints[i%2]
			if i >= 4 { // the first or one of the two newest
				from = checkpoints[(len(checkpoints)-rand.N(3))%len(checkpoints)]
			}
			r.Logf("rollback %d, to %s", i+1, from)
			r.restoreExactly(inPlace, "rollback", from)
			r.exchanging(stepBudget)
			if i%20 == 1 { // the audit compares memory and disks with the checkpoint before
				checkpoints = append(checkpoints, r.incremental(), r.checkpoint("--mode", "live", "--audit").ID)
			}
		}
		r.checkpoint("--mode", "live", "--audit")
		if now := r.pids(); !slices.Equal(now, pids) {
			r.Errorf("the guests have the processes %v, and had %v", now, pids)
		}
	})
	r.part("damage ends nothing", func(r restoreRig) {
		var damaged string
		for _, path := range r.newPacks(r.Dir+"/repository", func() { damaged = r.checkpoint("--mode", "live").ID }) {
			flip(r.T, path)
		}
		r.refused(fault.Corrupt, []string{damaged}, "rollback", r.cluster, "--from", damaged)
		r.exchanging(stepBudget)
		if now := r.pids(); !slices.Equal(now, pids) {
			r.Errorf("the guests have the processes %v, and had %v", now, pids)
		}
	})
	r.part("falls back to a new QEMU", func(r restoreRig) {
		r.check(unix.Kill(pids[0], unix.SIGKILL))
		var report restored
		r.must(&report, "rollback", r.cluster, "--from", first, "-o", "json")
		if ways := []string{report.Loads[0].Way, report.Loads[1].Way}; !slices.Equal(ways, []string{api.WayLazy, inPlace}) {
			r.Errorf("the guests were restored %+v, want a new QEMU only for the first", report.Loads)
		}
		r.exchanging(stepBudget)
		r.restoreExactly(inPlace, "rollback", checkpoints[1]) // from memory that has arrived lazily
		r.exchanging(stepBudget)
	})
}
