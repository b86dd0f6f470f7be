package private

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/rootless"
	"fermata/nodeagent/cgroup"
)

// The memory of a job's daemons counts against the job.
const (
	daemonBytes      = 200 << 20 // on one node, without copies of guests' memory
	indexShare       = 50        // the indexes of checkpoints and of restarts grow with the guests
	leastCopyBytes   = 32 << 20
	unknownCopyBytes = 256 << 20
)

// copiesBeside returns the memory for copies of pages, beside so much for guests. That is 0 if it is unknown.
func copiesBeside(guests uint64) uint64 {
	if guests == 0 {
		return unknownCopyBytes
	}
	return max(guests/16, leastCopyBytes) &^ (1<<20 - 1)
}

// indexBeside bounds the frames in flight and the index of stored pages, which each get a half. The index takes 1 % of
// the pages. If it lacked some, each attempt would store those again.
func indexBeside(guests uint64) uint64 { return max(guests/32, 64<<20) }

// ForGuests returns what the daemons leave of a job's allocation.
func ForGuests(j allocation.Job) allocation.Job {
	shares := j.Each()
	for i, s := range shares {
		if s.MemoryBytes > 0 {
			indexes := s.MemoryBytes / indexShare &^ (1<<20 - 1)
			left := s.MemoryBytes - min(s.MemoryBytes, daemonBytes+copiesBeside(s.MemoryBytes)+indexes)
			shares[i].MemoryBytes = max(left, 1<<20) // 0 would mean unknown
		}
	}
	return allocation.Of(shares)
}

// Room returns the most memory that guests can have on this node: what an installed agent would offer.
func Room(getenv func(string) string) uint64 {
	room := machineMemory() / 10 * 8
	var st unix.Statfs_t
	if unix.Statfs(rootless.PlacesOf(getenv).Memory, &st) == nil && st.Blocks > 0 { // 0: it has no limit
		room = min(room, st.Blocks*uint64(st.Bsize))
	}
	return room
}

// Workstation returns the allocation of a job outside any batch system: all processors, and half of the memory.
func Workstation() allocation.Job {
	memory := machineMemory() / 2
	if own, err := cgroup.Own(); err == nil { // a container or a user's slice may have less
		for dir := own.Dir; strings.HasPrefix(dir, own.Mount) && dir != "/"; dir = filepath.Dir(dir) {
			text, _ := os.ReadFile(filepath.Join(dir, "memory.max")) // the root has none
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				memory = min(memory, limit)
			}
		}
	}
	return allocation.Of([]allocation.Share{{CPUs: uint32(runtime.NumCPU()), MemoryBytes: memory}})
}

// machineMemory is rounded, because it differs by a few pages after each boot.
func machineMemory() uint64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // it fails only for a bad address
	return info.Totalram * uint64(info.Unit) &^ (256<<20 - 1)
}
