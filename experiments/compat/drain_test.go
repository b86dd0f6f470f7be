package compat

import (
	"bytes"
	"os"
	"testing"

	"fermata/protocol/mustrun"
)

// checkDrain gives the agents of a site tiers, and then takes the site back to the release.
func checkDrain(t *testing.T, release string) {
	needHistory(t, mustrun.QEMU, mustrun.NetNS, mustrun.UFFD)
	old, current := binaryOf(t, release), currentBinary(t)
	s := newSite(t, current, t.TempDir())
	s.run(map[string]string{head: old, node1: old, node2: old})
	s.write("boot.raw", string(bootDisk()))
	s.do("cluster", "create", "-f", s.smallSpec("small")) // a newer cluster has devices that the release lacks
	plain := s.addTiers()
	s.run(map[string]string{head: current, node1: current, node2: current})
	s.do("cluster", "start", "small")
	base := s.checkpoint("small")
	until(t, "the guest to write to its disk", func() bool {
		return bytes.Contains(s.do("cluster", "console", "small", "g1"), []byte("#"))
	})
	s.do("checkpoint", "small", "--transient")
	drained := ask[struct{ ID string }](s, "checkpoints", "drain", "small").ID
	s.do("cluster", "stop", "small")

	for node, settings := range plain {
		s.write(node+".yaml", settings)
		must(t, os.RemoveAll(s.path(node+".tier")))
	}
	s.cli = old
	s.run(map[string]string{head: old, node1: old, node2: old})
	s.do("checkpoints", "delete", base)
	s.do("repo", "check", "--read-data")
	s.do("checkpoints", "verify", drained)
	s.do("checkpoints", "disk", "export", drained, "g1", "d", "exported.raw", "--format", "raw")
	disk, err := os.ReadFile(s.path("exported.raw"))
	must(t, err)
	if !bytes.Equal(disk[512:1024], bootDisk()[4096:][:512]) {
		t.Error("the disk lacks the sector that the guest has written")
	}
	s.do("restart", "small", "--from", drained)
	s.checkpoint("small")
}
