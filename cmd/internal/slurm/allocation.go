package slurm

import (
	"cmp"
	"strconv"
	"strings"

	"fermata/coordinator/spec"
)

// Allocation returns what the job has on the smallest of its nodes, by the output variables of sbatch(1).
func (j Job) Allocation() spec.Allocation {
	number := func(text string) uint64 {
		n, _ := strconv.ParseUint(text, 10, 32) // 0 if it is not set
		return n
	}
	var cpus uint64
	for group := range strings.SplitSeq(j.getenv("SLURM_JOB_CPUS_PER_NODE"+j.suffix), ",") { // such as 72(x2),36
		each, _, _ := strings.Cut(group, "(")
		cpus = min(cmp.Or(cpus, number(each)), number(each))
	}
	mib := cmp.Or(number(j.getenv("SLURM_MEM_PER_NODE"+j.suffix)), number(j.getenv("SLURM_MEM_PER_CPU"+j.suffix))*cpus)
	return spec.Allocation{Nodes: uint32(max(j.Nodes, 1)), CPUs: uint32(cpus), MemoryBytes: mib << 20}
}
