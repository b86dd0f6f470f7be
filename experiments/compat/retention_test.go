package compat

import (
	"slices"
	"strconv"
	"testing"

	"fermata/protocol/mustrun"
)

// TestLong_UpgradeKeepsCheckpoints looks at which checkpoints exist after an upgrade. It takes about 1 minute.
func TestLong_UpgradeKeepsCheckpoints(t *testing.T) { against(t, releases[:1], checkRetention) }

// checkRetention takes manual checkpoints without a schedule. Rules that a release has stored must have the same effect
// after the upgrade as before it.
func checkRetention(t *testing.T, release string) {
	needHistory(t, mustrun.QEMU, mustrun.NetNS)
	old, current := binaryOf(t, release), currentBinary(t)
	s := newSite(t, old, t.TempDir())
	s.write("boot.raw", string(bootDisk()))
	s.run(map[string]string{head: old, node1: old, node2: old})
	begin := func(cluster string) {
		s.do("cluster", "create", "-f", s.smallSpec(cluster))
		s.do("cluster", "policy", "set", cluster, "--every", "never", "--keep-last", "2")
		s.do("cluster", "start", cluster)
	}
	taken := map[string][]string{}
	take := func(cluster string) {
		for range 3 {
			label := strconv.Itoa(len(taken[cluster]))
			s.do("checkpoint", cluster, "--label", label)
			taken[cluster] = append(taken[cluster], label)
		}
	}
	await := func(cluster string, deletes bool) {
		want := taken[cluster]
		if deletes {
			want = want[len(want)-2:]
		}
		until(t, "the right checkpoints of "+cluster, func() bool { return slices.Equal(s.labelsOf(cluster), want) })
	}
	deletes := release != "32f69e7"
	begin("stored")
	take("stored")
	await("stored", deletes)

	s.become(versions{cli: current, head: current, node1: current, node2: current}, "stored")
	s.do("cluster", "policy", "set", "stored", "--keep-last", "2") // as a script does that sets up the site
	take("stored")
	begin("new")
	take("new")
	await("new", true) // so the turn of the other cluster has come, too
	await("stored", deletes)
}

// labelsOf returns the labels of a cluster's checkpoints, sorted.
func (s *site) labelsOf(cluster string) (labels []string) {
	s.t.Helper()
	for _, c := range ask[struct{ Checkpoints []struct{ Label string } }](s, "checkpoints", "list", cluster).Checkpoints {
		labels = append(labels, c.Label)
	}
	slices.Sort(labels)
	return labels
}
