package pinning

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fermata/vmm/qemu"
)

// Need describes a guest that is to be pinned.
type Need struct {
	VCPUs    int
	Memory   uint64 // bytes
	Topology qemu.Topology
}

// Pool is what pinned guests have left of a Host.
type Pool struct {
	host   Host
	taken  map[int]bool   // processors
	memory map[int]uint64 // bytes that are taken on each node
}

// NewPool returns a pool with all of h.
func NewPool(h Host) *Pool { return &Pool{host: h, taken: map[int]bool{}, memory: map[int]uint64{}} }

// Take removes what a guest with this much memory has from the pool.
func (p *Pool) Take(pins qemu.Pinning, memory uint64) {
	for _, cpu := range pins.CPUs {
		p.taken[cpu] = true
	}
	for _, id := range pins.Nodes {
		p.memory[id] += memory / uint64(len(pins.Nodes))
	}
}

// Choose takes processors and memory for a guest. Each of its NUMA nodes lies within one of the host's, and they lie on
// different ones if possible. The threads of each of its cores are threads of one real core.
//
// On error, the pool is of no further use.
func (p *Pool) Choose(need Need) (pins qemu.Pinning, err error) {
	parts, threads := max(need.Topology.NUMANodes, 1), max(need.Topology.Threads, 1)
	vcpus, memory := need.VCPUs/parts, need.Memory/uint64(parts)
	for range parts {
		fitting := slices.DeleteFunc(slices.Clone(p.host), func(n Node) bool {
			return len(p.offer(n, threads)) < vcpus || p.memoryLeft(n) < memory
		})
		if len(fitting) == 0 {
			return qemu.Pinning{}, p.refuse(vcpus, threads, memory)
		}
		best := slices.MinFunc(fitting, func(a, b Node) int {
			return cmp.Or(
				cmp.Compare(count(pins.Nodes, a.ID), count(pins.Nodes, b.ID)),
				cmp.Compare(len(p.offer(b, threads)), len(p.offer(a, threads))))
		})
		part := qemu.Pinning{CPUs: p.offer(best, threads)[:vcpus], Nodes: []int{best.ID}}
		p.Take(part, memory)
		pins.CPUs, pins.Nodes = append(pins.CPUs, part.CPUs...), append(pins.Nodes, best.ID)
	}
	return pins, nil
}

func count(ids []int, id int) int {
	return len(slices.DeleteFunc(slices.Clone(ids), func(other int) bool { return other != id }))
}

func (p *Pool) memoryLeft(n Node) uint64 { return n.Memory - min(n.Memory, p.memory[n.ID]) }

// offer returns the free processors of a node in groups of threads that share a core. Groups whose cores are least busy
// come first, so that vCPUs share a core only if they must.
func (p *Pool) offer(n Node, threads int) (cpus []int) {
	type group struct {
		cpus []int
		busy int // threads of its core that are taken, or in earlier groups
	}
	var groups []group
	for _, core := range n.Cores {
		free := slices.DeleteFunc(slices.Clone(core), func(cpu int) bool { return p.taken[cpu] })
		for ; len(free) >= threads; free = free[threads:] {
			groups = append(groups, group{free[:threads], len(core) - len(free)})
		}
	}
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(a.busy, b.busy) })
	for _, g := range groups {
		cpus = append(cpus, g.cpus...)
	}
	return cpus
}

// refuse returns the error for a NUMA node of a guest that fits nowhere.
func (p *Pool) refuse(vcpus, threads int, memory uint64) error {
	var left []string
	for _, n := range p.host {
		left = append(left, fmt.Sprintf("node %d has %d and %d MiB", n.ID, len(p.offer(n, threads)), p.memoryLeft(n)>>20))
	}
	what := "processors"
	if threads > 1 {
		what = fmt.Sprintf("processors in cores of %d threads", threads)
	}
	return fmt.Errorf("each of its NUMA nodes needs %d free %s and %d MiB on one NUMA node of the host, but %s",
		vcpus, what, memory>>20, cmp.Or(strings.Join(left, ", "), "there is none"))
}
