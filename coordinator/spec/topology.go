package spec

import (
	"cmp"
	"fmt"
	"math/bits"

	"fermata/protocol/api"
)

// maxNUMANodes bounds the NUMA nodes of a guest. Each takes a file and a descriptor.
const maxNUMANodes = 32

// maxAPICID is the highest APIC ID that a machine without an interrupt remapping unit can address.
const maxAPICID = 254

// Topology arranges the vCPUs of a guest. The zero value is one socket with a core for each vCPU, and no NUMA.
type Topology struct {
	Sockets   uint32 `yaml:"sockets,omitempty"`
	Cores     uint32 `yaml:"cores,omitempty"`   // per socket
	Threads   uint32 `yaml:"threads,omitempty"` // per core
	NUMANodes uint32 `yaml:"numa_nodes,omitempty"`
}

// String describes t for messages.
func (t Topology) String() string {
	if t == (Topology{}) {
		return "one socket"
	}
	return fmt.Sprintf("sockets=%d cores=%d threads=%d numa_nodes=%d", t.Sockets, t.Cores, t.Threads, t.NUMANodes)
}

func (t Topology) api() *api.Topology {
	if t == (Topology{}) {
		return nil
	}
	return &api.Topology{Sockets: t.Sockets, Cores: t.Cores, Threads: t.Threads, NumaNodes: t.NUMANodes}
}

// completeTopology derives the numbers that an entry omits from those that it has, and checks the result.
func (g *Guest) completeTopology(at place, hasVCPUs bool) {
	t := g.Topology
	if t == (Topology{}) || g.VCPUs == 0 { // the latter has been reported
		return
	}
	t.Threads, t.NUMANodes = cmp.Or(t.Threads, 1), cmp.Or(t.NUMANodes, 1)
	if t.Sockets == 0 && t.Cores != 0 && hasVCPUs {
		t.Sockets = max(g.VCPUs/(t.Cores*t.Threads), 1)
	}
	t.Sockets = cmp.Or(t.Sockets, t.NUMANodes)
	t.Cores = cmp.Or(t.Cores, max(g.VCPUs/(t.Sockets*t.Threads), 1))
	product := t.Sockets * t.Cores * t.Threads
	if !hasVCPUs {
		g.VCPUs = product
	}
	// An APIC ID has a bit field for each level (Intel's SDM, volume 3A, "Hierarchical Mapping of Shared Resources").
	threadBits, coreBits := bits.Len32(t.Threads-1), bits.Len32(t.Cores-1)
	highest := ((t.Sockets-1)<<coreBits|(t.Cores-1))<<threadBits | (t.Threads - 1)
	switch {
	case product != g.VCPUs:
		at.problem("%d sockets of %d cores with %d threads are %d vcpus, not %d",
			t.Sockets, t.Cores, t.Threads, product, g.VCPUs)
	case highest > maxAPICID:
		at.problem("%d sockets of %d cores with %d threads need APIC IDs up to %d, but the highest is %d; use fewer vcpus",
			t.Sockets, t.Cores, t.Threads, highest, maxAPICID)
	case t.Sockets%t.NUMANodes != 0 && (t.NUMANodes%t.Sockets != 0 || t.Sockets*t.Cores%t.NUMANodes != 0):
		at.problem("%d sockets of %d cores cannot be divided evenly among %d NUMA nodes", t.Sockets, t.Cores, t.NUMANodes)
	case g.MemoryBytes%(uint64(t.NUMANodes)*memoryStep) != 0:
		at.problem("the memory of %d NUMA nodes must be a multiple of %s",
			t.NUMANodes, formatSize(uint64(t.NUMANodes)*memoryStep))
	}
	if g.Topology = t; t == (Topology{Sockets: 1, Cores: g.VCPUs, Threads: 1, NUMANodes: 1}) {
		g.Topology = Topology{} // so that earlier versions can read it
	}
}
