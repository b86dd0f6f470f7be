package qemu

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// Topology arranges the vCPUs of a machine. The zero value is one socket with a core for each vCPU, and no NUMA.
type Topology struct {
	Sockets int `json:"sockets"`
	Cores   int `json:"cores"`   // per socket
	Threads int `json:"threads"` // per core
	// NUMANodes get equal shares of the vCPUs, in order, and of the memory. Each has a RAM block.
	NUMANodes int `json:"numa_nodes"`
}

// String describes t for messages.
func (t Topology) String() string {
	if t == (Topology{}) {
		return "one socket"
	}
	return fmt.Sprintf("sockets=%d cores=%d threads=%d numa_nodes=%d", t.Sockets, t.Cores, t.Threads, t.NUMANodes)
}

// Pinning binds a machine to parts of the host. The zero value binds nothing. A checkpoint does not depend on it.
type Pinning struct {
	CPUs  []int `json:"cpus"`  // the host's processor for each vCPU; see Machine.Pin
	Nodes []int `json:"nodes"` // the host's NUMA node for each RAM block
}

func (c Config) validateTopology(p *problems) {
	if t := c.Topology; t != (Topology{}) {
		sane := min(t.Sockets, t.Cores, t.Threads, t.NUMANodes) >= 1 && max(t.Sockets, t.Cores, t.Threads) <= maxVCPUs
		p.unless(sane && t.Sockets*t.Cores*t.Threads == c.VCPUs, "topology %s: want %d vcpus", t, c.VCPUs)
		p.unless(!sane || t.Sockets*t.Cores%t.NUMANodes == 0 && c.MemoryBytes%(uint64(t.NUMANodes)*mib) == 0,
			"topology %s: want equal shares of the cores and of the memory for all NUMA nodes", t)
	}
	cpus, nodes := len(c.Pinning.CPUs), len(c.Pinning.Nodes)
	p.unless(cpus+nodes == 0 || cpus == c.VCPUs && nodes == c.blocks(),
		"pinning to %d processors and %d NUMA nodes: want %d and %d", cpus, nodes, c.VCPUs, c.blocks())
}

// blocks returns the number of RAM blocks.
func (c Config) blocks() int { return max(c.Topology.NUMANodes, 1) }

func (c Config) blockBytes() uint64 { return c.MemoryBytes / uint64(c.blocks()) }

func blockID(i int) string { return "ram" + strconv.Itoa(i) }

// blockPaths returns the RAM file of each block. QEMU cannot map a block from the middle of a file before version 8.1.
func (c Config) blockPaths() []string {
	paths := []string{c.memoryPath()}
	for i := 1; i < c.blocks(); i++ {
		paths = append(paths, filepath.Join(c.MemoryDir, c.Name+"."+blockID(i)))
	}
	return paths
}

// machineMemory returns the options of -machine for its memory. They name the backend, unless NUMA nodes do that.
func (c Config) machineMemory() (options string) {
	if c.AnonymousRAM {
		// KSM would remove the write protection of the pages that it merges. The backend's own property "merge"
		// does not help, because the machine marks each block as it is added (ram_block_add in system/physmem.c).
		options = ",mem-merge=off"
	}
	if c.blocks() > 1 {
		return options
	}
	return options + ",memory-backend=" + blockID(0)
}

// memoryArguments returns the RAM blocks, and the NUMA nodes that they belong to.
func (c Config) memoryArguments() (args []string) {
	share := c.VCPUs / c.blocks()
	for i := range c.blocks() {
		args = append(args, "-object", c.memoryObject(i))
		if c.blocks() > 1 {
			node := fmt.Sprintf("node,nodeid=%d,cpus=%d-%d,memdev=%s", i, i*share, (i+1)*share-1, blockID(i))
			args = append(args, "-numa", node)
		}
	}
	return args
}

// memoryObject returns the backend of RAM block i.
func (c Config) memoryObject(i int) string {
	object := map[string]any{
		"id":   blockID(i),
		"size": c.blockBytes(),
		// With the default, machine types up to 3.1 name the block /objects/ram0.
		"x-use-canonical-path-for-ramblock-id": false,
	}
	if c.AnonymousRAM {
		object["qom-type"] = "memory-backend-ram"
	} else {
		object["qom-type"], object["share"] = "memory-backend-file", true
		object["mem-path"] = c.inheritedPath(c.inheritedBlock(i))
	}
	if len(c.Pinning.Nodes) > 0 {
		object["policy"], object["host-nodes"] = "bind", c.Pinning.Nodes[i:i+1]
	}
	return jsonArgument(object)
}

type vcpu struct {
	Index  int `json:"cpu-index"`
	Thread int `json:"thread-id"`
}

func (m *Machine) vcpus(ctx context.Context) (all []vcpu, _ error) {
	err := m.monitor.Execute(ctx, "query-cpus-fast", nil, &all)
	return all, err
}

// VCPUThreads returns the IDs of the threads that run the guest's processors, each once.
func (m *Machine) VCPUThreads(ctx context.Context) (threads []int, _ error) {
	vcpus, err := m.vcpus(ctx)
	for _, v := range vcpus {
		threads = append(threads, v.Thread)
	}
	slices.Sort(threads)
	return slices.Compact(threads), err
}

// Pin binds each vCPU to its processor in Config.Pinning. Call it after QEMU has joined its final control group,
// because a move to another cpuset undoes it. QEMU's other threads stay free.
func (m *Machine) Pin(ctx context.Context) error {
	pins := m.state.Config.Pinning.CPUs
	if len(pins) == 0 {
		return nil
	}
	vcpus, err := m.vcpus(ctx)
	if err != nil {
		return fmt.Errorf("pin guest %s: %w", m.Name(), err)
	}
	for _, v := range vcpus {
		// Signal 0 only checks that the thread belongs to the process (tgkill(2)).
		if v.Index < 0 || v.Index >= len(pins) || unix.Tgkill(m.PID(), v.Thread, 0) != nil {
			return fmt.Errorf("pin guest %s: QEMU has no vCPU %d in thread %d", m.Name(), v.Index, v.Thread)
		}
		var set unix.CPUSet
		set.Set(pins[v.Index])
		if err := unix.SchedSetaffinity(v.Thread, &set); err != nil {
			return fmt.Errorf("pin vCPU %d of guest %s to processor %d: %w", v.Index, m.Name(), pins[v.Index], err)
		}
	}
	return nil
}

// HugePageBytes returns the size of the pages in a directory on hugetlbfs, and 0 for any other.
func HugePageBytes(dir string) uint64 {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Type != unix.HUGETLBFS_MAGIC {
		return 0
	}
	return uint64(fs.Bsize)
}

// inheritedBlock returns the place of block i among the inherited files. All but the first follow kernel and initrd.
func (c Config) inheritedBlock(i int) int {
	switch {
	case i == 0:
		return inheritedRAM
	case c.Kernel == "":
		return inheritedConsole + i
	case c.Initrd == "":
		return inheritedKernel + i
	}
	return inheritedInitrd + i
}

// openFurtherBlocks opens the RAM files that openInherited leaves out. The caller must close the returned files, even
// after an error.
func (c Config) openFurtherBlocks() (files []*os.File, err error) {
	for _, path := range c.blockPaths()[1:] {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return files, err
		}
		files = append(files, f)
		if err := c.Confine.own(f); err != nil {
			return files, fmt.Errorf("give guest memory to QEMU's user: %w", err)
		}
	}
	return files, nil
}
