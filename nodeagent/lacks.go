package nodeagent

import (
	"os"

	"fermata/internal/softlimit"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/uffd"
)

// warnOfLacks says once what this agent's user may not do here. lifecycle.NewJail does that for root's QEMU.
func (a *Agent) warnOfLacks(qemu probe.Info) {
	if qemu.Untraceable != "" {
		a.log.Warn("guests stay paused while checkpoints copy their memory and disks", "reason", qemu.Untraceable)
	}
	if os.Geteuid() == 0 {
		return
	}
	if err := uffd.ProbeShared(); err != nil && qemu.Untraceable == "" && uffd.ProbeAnonymous() != nil {
		a.log.Warn("guests stay paused while checkpoints copy their memory", "reason", err)
	}
	for _, limit := range softlimit.Hard() {
		a.log.Warn("a hard limit may end guests or make checkpoints fail", "limit", limit)
	}
}
