package qemu

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

// MemoryKind is an operator's choice of the memory that launched guests get. Checkpoints do not depend on it.
type MemoryKind string

// The kinds of memory. The empty one means MemoryAuto.
const (
	// MemoryAuto is shared memory, unless only anonymous memory can be captured live, as on RHEL 9.
	MemoryAuto MemoryKind = "auto"
	// MemoryShared is a file on tmpfs or hugetlbfs. It is faster to read and to restore.
	MemoryShared MemoryKind = "shared"
	// MemoryAnonymous is private memory of the QEMU process; see Config.AnonymousRAM.
	MemoryAnonymous MemoryKind = "anonymous"
	// MemoryHuge is anonymous memory on a host with KVM and transparent huge pages, which a tmpfs loses in the first
	// live checkpoint. Elsewhere, and with a memory directory on hugetlbfs, it is MemoryAuto.
	MemoryHuge MemoryKind = "huge"
)

// Validate returns an error if k is no kind of memory.
func (k MemoryKind) Validate() error {
	if !slices.Contains([]MemoryKind{"", MemoryAuto, MemoryShared, MemoryAnonymous, MemoryHuge}, k) {
		return fmt.Errorf("%q is not %s, %s, %s or %s", k, MemoryAuto, MemoryHuge, MemoryShared, MemoryAnonymous)
	}
	return nil
}

// Anonymous reports whether k means anonymous memory on this host, with this QEMU and this Config.MemoryDir.
func (k MemoryKind) Anonymous(info probe.Info, memoryDir string) bool {
	return k.anonymous(info, memoryDir, uffd.ProbeShared, uffd.ProbeAnonymous, func() bool {
		accel, _ := ProbeAccel()
		return accel == KVM && AnonymousIsHuge()
	})
}

// ExpectAnonymous is Anonymous for a caller that has not probed QEMU. It assumes one with the standard features.
func (k MemoryKind) ExpectAnonymous(memoryDir string) bool {
	return k.Anonymous(probe.Info{HasXenSave: yama.Obstacle() == nil}, memoryDir)
}

// AnonymousIsHuge reports whether QEMU's anonymous memory gets transparent huge pages, for which it asks
// (Documentation/admin-guide/mm/transhuge.rst).
func AnonymousIsHuge() bool {
	modes, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	return err == nil && !bytes.Contains(modes, []byte("[never]"))
}

func (k MemoryKind) anonymous(
	info probe.Info, memoryDir string, probeShared, probeAnonymous func() error, hugePays func() bool,
) bool {
	if k == MemoryShared || k == MemoryAnonymous {
		return k == MemoryAnonymous
	}
	if HugePageBytes(memoryDir) > 0 || HugePageBytes(filepath.Dir(memoryDir)) > 0 { // it may not exist yet
		return false // the host has set its memory aside as huge pages
	}
	return info.CanXenSave() && (k == MemoryHuge && hugePays() || probeShared() != nil) && probeAnonymous() == nil
}

// anonymousVersion is the version of the State of a machine with anonymous RAM, or with several RAM files. An agent
// that knows only stateVersion must not attach to it, because it would take one RAM file for the guest's memory.
const anonymousVersion = 2

// withAnonymousRAM returns the State of a machine that has just been launched, with the addresses of its RAM.
func (m *Machine) withAnonymousRAM(ctx context.Context) (State, error) {
	s := m.state
	found, err := ramblock.Seen(ctx, m.monitor, m.devices.Memory)
	if err != nil {
		return s, fmt.Errorf("find guest memory: %w", err)
	}
	for _, want := range m.devices.Memory {
		i := slices.IndexFunc(found, func(mem vmm.Memory) bool { return mem.Name == want.Name && mem.Size == want.Size })
		if i < 0 {
			return s, fmt.Errorf("find guest memory: %w: QEMU has no block %s", vmm.ErrUnsupported, want.Name)
		}
		s.AnonymousMemory = append(s.AnonymousMemory, found[i])
	}
	return s, nil
}

// memory returns the RAM blocks of a launched machine.
func (s State) memory() []vmm.Memory {
	if s.AnonymousMemory != nil {
		return s.AnonymousMemory
	}
	var blocks []vmm.Memory
	for i, f := range s.ramFiles() {
		blocks = append(blocks, vmm.Memory{Name: blockID(i), Path: f.Path, Size: s.Config.blockBytes()})
	}
	return blocks
}
