package qemu

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/uffd"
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
)

// Validate returns an error if k is no kind of memory.
func (k MemoryKind) Validate() error {
	if !slices.Contains([]MemoryKind{"", MemoryAuto, MemoryShared, MemoryAnonymous}, k) {
		return fmt.Errorf("%q is not %s, %s or %s", k, MemoryAuto, MemoryShared, MemoryAnonymous)
	}
	return nil
}

// Anonymous reports whether k means anonymous memory on this host, with this QEMU and this Config.MemoryDir.
func (k MemoryKind) Anonymous(info probe.Info, memoryDir string) bool {
	return k.anonymous(info, memoryDir, uffd.ProbeShared, uffd.ProbeAnonymous)
}

func (k MemoryKind) anonymous(info probe.Info, memoryDir string, probeShared, probeAnonymous func() error) bool {
	if k == MemoryShared || k == MemoryAnonymous {
		return k == MemoryAnonymous
	}
	var fs unix.Statfs_t
	if unix.Statfs(memoryDir, &fs) == nil && fs.Type == unix.HUGETLBFS_MAGIC {
		return false // the host has set its memory aside as huge pages
	}
	return info.HasXenSave && probeShared() != nil && probeAnonymous() == nil
}

// anonymousVersion is the version of the State of a machine with anonymous RAM, or with several RAM files. An agent
// that knows only stateVersion must not attach to it, because it would take one RAM file for the guest's memory.
const anonymousVersion = 2

// withAnonymousRAM returns the State of a machine that has just been launched, with the addresses of its RAM.
func (m *Machine) withAnonymousRAM(ctx context.Context) (State, error) {
	s := m.state
	found, err := ramblock.Written(ctx, m.monitor)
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
