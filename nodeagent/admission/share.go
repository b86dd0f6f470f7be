package admission

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"fermata/nodeagent/cgroup"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// groupsOf returns the supplementary groups of a process of a user (proc_pid_status(5)).
func groupsOf(pid int, uid uint32) (groups []uint32, err error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil || !strings.Contains(string(status), fmt.Sprintf("\nUid:\t%d\t", uid)) {
		return nil, fault.New(fault.Unavailable, "the anchor of the job has ended")
	}
	_, line, _ := strings.Cut(string(status), "\nGroups:")
	line, _, _ = strings.Cut(line, "\n")
	for word := range strings.FieldsSeq(line) {
		gid, err := strconv.ParseUint(word, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("groups of process %d: %w", pid, err)
		}
		groups = append(groups, uint32(gid))
	}
	return groups, nil
}

// MemoryLimits returns how much memory the batch system allows each job on this node, by the job's ID. It leaves
// out jobs without a limit.
func (d Dir) MemoryLimits() map[string]uint64 {
	limits := map[string]uint64{}
	for _, j := range d.All() {
		if attempt, pid, _ := j.Attempt(); attempt != nil { // Anchored reports errors
			if bytes, limited := cgroup.MemoryLimit(pid); limited {
				limits[j.ID] = bytes
			}
		}
	}
	return limits
}

// CheckMemory refuses guests that have more memory than their job, whose anchor is the process pid. Memory of guests
// is sparse, so they would start, keep other jobs' guests off the node, and be killed later.
func CheckMemory(job *api.Job, pid int, guests []*api.GuestSpec) error {
	var need uint64
	for _, g := range guests {
		need += g.GetMemoryBytes()
	}
	if limit, limited := cgroup.MemoryLimit(pid); limited && need > limit {
		return fault.New(fault.Invalid, "the guests have %d MiB of memory, but %s has only %d MiB on this node",
			need>>20, job.Text(), limit>>20)
	}
	return nil
}
