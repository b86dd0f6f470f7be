package slurm

import (
	"testing"

	"fermata/coordinator/spec"
)

func TestAllocation_IsThatOfTheSmallestNode(t *testing.T) {
	env := map[string]string{
		"SLURM_JOB_ID": "7", "SLURM_JOB_NUM_NODES": "4",
		"SLURM_JOB_CPUS_PER_NODE": "72(x2),36,48", "SLURM_MEM_PER_CPU": "100",
		"SLURM_JOB_ID_HET_GROUP_1": "8", "SLURM_JOB_NUM_NODES_HET_GROUP_1": "1",
		"SLURM_JOB_CPUS_PER_NODE_HET_GROUP_1": "2", "SLURM_MEM_PER_NODE_HET_GROUP_1": "1024",
	}
	job, err := JobOf(func(name string) string { return env[name] })
	if got := job.Allocation(); err != nil || got != (spec.Allocation{Nodes: 4, CPUs: 36, MemoryBytes: 3600 << 20}) {
		t.Errorf("%+v, %v", got, err)
	}
	job, err = job.Component(1)
	if got := job.Allocation(); err != nil || got != (spec.Allocation{Nodes: 1, CPUs: 2, MemoryBytes: 1 << 30}) {
		t.Errorf("component: %+v, %v", got, err)
	}
}
