package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// writeForAll writes a file that all users can read, whatever the umask, and returns its path.
func (r *rig) writeForAll(name string, data []byte) string {
	r.Helper()
	path := filepath.Join(r.Dir, name)
	r.check(os.WriteFile(path, data, 0o600))
	r.check(os.Chmod(path, 0o644))
	return path
}

// haltedSpec writes the specification of guests that halt in their boot sector, and returns its path.
func (r *rig) haltedSpec(guests, policies string) string {
	r.Helper()
	disk := make([]byte, 1<<20)
	copy(disk, []byte{0xfa, 0xf4}) // cli; hlt
	disk[510], disk[511] = 0x55, 0xaa
	return r.writeForAll("cluster.yaml", fmt.Appendf(nil, `{name: trial, placement: {policy: spread}, guests: %s,
  defaults: {accel: tcg, memory: 16MiB, disks: [{name: d, path: %q, format: raw}]},
  policies: {pause_budget: 1m, skew_budget: 1m, %s}}`, guests, r.writeForAll("boot.raw", disk), policies))
}

// TestLong_Tier_Policies has one guest, so that its node's partner is a spare one. It takes about 1 minute.
func TestLong_Tier_Policies(t *testing.T) {
	r := newTierRig(t, 3, smallTierMiB, "--lease", fenceLease.String())
	r.app.Count = 1
	r.start()
	r.must(nil, "node", "cordon", "n3", "--reason", "in reserve")
	r.must(nil, "cluster", "create", "-f", r.haltedSpec("[{name: g1, node: n1}]",
		"checkpoint: {every: auto, transient: auto, mtbf: 8760h}, recovery: {mode: auto, back_off: 100ms}"))
	r.must(nil, "cluster", "start", r.cluster)
	r.part("auto", (*rig).chooseCadences)
	r.part("same crash", (*rig).crashTwice)
	r.part("spare partner", (*rig).loseSparePartner)
	r.part("deletion", (*rig).deleteBase)
}

func (r *rig) chooseCadences() {
	r.until("a base that nobody has asked for", func() bool { return r.tierStatus().GetUnprotected() == "" })
	r.transient()
	c, err := r.Cluster(r.Context(), r.cluster)
	r.check(err)
	transient, stable := c.GetTier().GetIntervalMs(), c.GetSchedule().GetIntervalMs()
	if r.Logf("every %d and %d ms", transient, stable); transient == 0 || transient >= stable {
		r.Error("want several transient checkpoints for each drain")
	}
}

func (r *rig) crashTwice() {
	crash := func() (from string) {
		begun := time.Now()
		r.check(syscall.Kill(r.awaitCalm()[0].PID, syscall.SIGKILL))
		return r.awaitEvent(history.Recovery+history.Done, begun).Operation.CheckpointID
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "24h", "--every", "never")
	before, doomed := r.transient(), r.transient()
	if from := crash(); from != doomed {
		r.Errorf("the first recovery is from %s, want %s", from, doomed)
	}
	r.direct()
	if from := crash(); from != before {
		r.Errorf("the second recovery is from %s, want %s", from, before)
	}
}

func (r *rig) loseSparePartner() {
	placed := r.awaitCalm()
	r.direct()
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "200ms", "--every", "never")
	protectedBy := func(partner string) {
		r.until("copies on "+partner, func() bool {
			s := r.tierStatus()
			return s.GetUnprotected() == "" && s.GetNewestId() != "" && s.GetPartners()["n1"] == partner
		})
	}
	protectedBy("n2")
	begun := time.Now()
	r.check(r.WipeNodes(r.Context(), placed, "n2"))
	r.awaitEvent(history.Unprotected, begun)
	r.awaitEvent(history.DrainCheckpoint+history.Done, begun) // of the only copy
	if why := r.tierStatus().GetUnprotected(); !strings.Contains(why, "no partner") {
		r.Errorf("unprotected: %q, want the lack of a partner", why)
	}
	r.must(nil, "node", "uncordon", "n3")
	protectedBy("n3")
	r.awaitEvent(history.Protected, begun)

	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "never")
	if report := r.rollBackTo(r.transientWithDamage("n1")); report.Level != api.LevelTransient {
		r.Errorf("%+v, want a restart from the new partner's copy", report)
	}
}

func (r *rig) deleteBase() {
	base, transient := r.direct(), r.transient()
	r.refused(fault.Busy, []string{"build on"}, "checkpoints", "delete", base)
	r.refused(fault.Invalid, []string{"is transient"}, "checkpoints", "delete", transient)
	next := r.direct()
	r.must(nil, "checkpoints", "delete", base)
	r.must(nil, "checkpoints", "delete", next)
	k, err := r.take("checkpoint", "--transient")
	if err != nil || !slices.ContainsFunc(k.Warnings, func(w string) bool { return strings.Contains(w, "to build on") }) {
		r.Errorf("%+v, %v; want a stable checkpoint, because the base is gone", k, err)
	}
}
