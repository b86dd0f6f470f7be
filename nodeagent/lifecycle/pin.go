package lifecycle

import (
	"os"
	"slices"

	"fermata/nodeagent/pinning"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// HugePageBytes returns the size of the huge pages that guests get on this node, or 0.
func (k *Keeper) HugePageBytes() uint64 {
	if k.AnonymousRAM {
		return 0
	}
	return qemu.HugePageBytes(k.Host.MemoryDir)
}

func topologyOf(spec *api.GuestSpec) qemu.Topology {
	t := spec.GetTopology()
	return qemu.Topology{
		Sockets: int(t.GetSockets()), Cores: int(t.GetCores()), Threads: int(t.GetThreads()),
		NUMANodes: int(t.GetNumaNodes()),
	}
}

// choosePins chooses processors and NUMA nodes for those of the guests that are pinned, by name. It avoids those of
// other guests, except for the guests of the cluster replaced. The guests of a job stay within the job's share.
func (k *Keeper) choosePins(guests []*api.GuestSpec, replaced string) (map[string]qemu.Pinning, error) {
	guests = slices.DeleteFunc(slices.Clone(guests), func(g *api.GuestSpec) bool { return !g.Pin })
	if len(guests) == 0 {
		return nil, nil
	}
	pool, err := k.pinPool(guests[0].Job, replaced)
	if err != nil {
		return nil, err
	}
	width := func(g *api.GuestSpec) int { return int(g.Vcpus / max(g.Topology.GetNumaNodes(), 1)) }
	slices.SortStableFunc(guests, func(a, b *api.GuestSpec) int { return width(b) - width(a) }) // the hardest first
	pins := map[string]qemu.Pinning{}
	for _, g := range guests {
		need := pinning.Need{VCPUs: int(g.Vcpus), Memory: g.MemoryBytes, Topology: topologyOf(g)}
		if pins[g.Name], err = pool.Choose(need); err != nil {
			return nil, fault.Wrap(fault.NoSpace, err, "pin guest %s on node %s", g.Name, k.Host.Node)
		}
	}
	return pins, nil
}

// pinPool returns what is free for the guests of a job, which may be nil.
func (k *Keeper) pinPool(job *api.Job, replaced string) (_ *pinning.Pool, err error) {
	pid := os.Getpid()
	if job != nil {
		if _, pid, err = k.Jobs.Anchored(job); err != nil {
			return nil, err
		}
	}
	host, err := pinning.Read(os.DirFS("/"), pid, k.HugePageBytes())
	if err != nil {
		return nil, err
	}
	pool := pinning.NewPool(host)
	for _, c := range k.Host.Clusters() {
		if c.Name == replaced {
			continue
		}
		for _, g := range c.All() {
			pool.Take(g.Pinning, g.Spec.MemoryBytes)
		}
	}
	return pool, nil
}

// checkHugePages refuses a guest that needs huge pages on a node without them.
func (k *Keeper) checkHugePages(spec *api.GuestSpec) error {
	if spec.HugePages && k.AnonymousRAM {
		return fault.New(fault.Mismatch, "huge_pages: node %s gives guests anonymous memory; "+
			"set its guest_memory to shared, and put its memory_dir on hugetlbfs", k.Host.Node)
	}
	if spec.HugePages && k.HugePageBytes() == 0 {
		return fault.New(fault.Mismatch, "huge_pages: the memory_dir of node %s is not on hugetlbfs", k.Host.Node)
	}
	return nil
}
