package assign

import (
	"fmt"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

// unsuitedLayout says why a node cannot give a guest its topology, pinning or huge pages, or returns "". Only the node
// knows which of its processors are free.
func unsuitedLayout(g spec.Guest, node *api.NodeInfo) string {
	if g.Topology == (spec.Topology{}) && !g.Pin && !g.HugePages {
		return ""
	}
	parts, page := max(g.Topology.NUMANodes, 1), node.GetHugePageBytes()
	switch name := node.GetName(); {
	case g.HugePages && page == 0:
		return fmt.Sprintf("it needs huge pages, but the memory_dir of node %s is not on hugetlbfs, "+
			"or its guest_memory is anonymous", name)
	case page != 0 && g.MemoryBytes%(uint64(parts)*page) != 0:
		return fmt.Sprintf("the memory of each of its NUMA nodes must be a multiple of %d MiB, the page size of node %s",
			page>>20, name)
	case g.Pin && node.GetNumaNodes() > 1 && g.VCPUs/parts > (node.GetCpus()-1)/node.GetNumaNodes()+1:
		return fmt.Sprintf("%d pinned vCPUs do not fit into one of the %d NUMA nodes of node %s; raise numa_nodes",
			g.VCPUs/parts, node.GetNumaNodes(), name)
	}
	return ""
}
