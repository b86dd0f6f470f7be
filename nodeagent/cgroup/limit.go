package cgroup

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// MemoryLimit returns the memory that a process may use together with the others in its groups. It ignores limits
// that also apply to the caller, such as that of a container.
func MemoryLimit(pid int) (bytes uint64, limited bool) {
	own, _ := Of(os.Getpid()) // without groups, there are no limits
	groups, _ := Of(pid)
	return memoryLimit(groups, own)
}

// unlimited is less than what version 1 shows for a group without a limit (PAGE_COUNTER_MAX pages).
const unlimited = 1 << 62

func memoryLimit(groups, own []Group) (bytes uint64, limited bool) {
	bytes = unlimited
	for _, g := range groups {
		file := "memory.limit_in_bytes"
		if g.Unified {
			file = "memory.max"
		}
		for dir := g.Dir; dir != g.Mount && dir != "/"; dir = filepath.Dir(dir) {
			if slices.ContainsFunc(own, func(o Group) bool { return strings.HasPrefix(o.Dir+"/", dir+"/") }) {
				break
			}
			text, _ := os.ReadFile(filepath.Join(dir, file)) // only the memory controller has it
			if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				bytes = min(bytes, n)
			}
		}
	}
	return bytes, bytes < unlimited
}
