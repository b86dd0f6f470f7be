package doctor

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/render"
	"fermata/vmm/qemu"
)

const (
	// littleMemory is the limit for warnings: two small guests and the agent need more.
	littleMemory = 2 << 30

	shmDir = "/dev/shm"
)

// sharedMemory checks the tmpfs for the guests' memory. The agent must be able to map this
// memory, and the kernel to write-protect it, which not every file system allows.
func (m machine) sharedMemory() finding {
	dir := shmDir
	if m.Agent.MemoryDir != "" {
		dir = Existing(string(m.Agent.MemoryDir))
	}
	const remedy = "mount a tmpfs on " + shmDir + ", and set memory_dir to a directory below it"
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Join(m.Root, dir), &fs); err != nil {
		return fail(remedy, "%s: %v", dir, err)
	}
	if fs.Type != unix.TMPFS_MAGIC && fs.Type != unix.HUGETLBFS_MAGIC {
		return fail(remedy, "%s is neither a tmpfs nor a hugetlbfs", dir)
	}
	if fs.Blocks == 0 {
		return ok("%s has no limit of its own", dir)
	}
	size, free := fs.Blocks*uint64(fs.Bsize), fs.Bavail*uint64(fs.Bsize)
	text := fmt.Sprintf("%s free of %s on %s", render.Bytes(free), render.Bytes(size), dir)
	if free < littleMemory && !qemu.MemoryKind(m.Agent.GuestMemory).ExpectAnonymous(dir) {
		return warn("enlarge it (mount -o remount,size=…): it holds the memory of all guests", "%s", text)
	}
	return ok("%s", text)
}

func (m machine) hugePages() finding {
	info, err := m.memInfo()
	if err != nil {
		return warn("", "unknown: %v", err)
	}
	total, free := info["HugePages_Total"], info["HugePages_Free"]
	if total == 0 {
		return ok("none reserved")
	}
	return ok("%d free of %d, each %s", free, total, render.Bytes(info["Hugepagesize"]*1024))
}

func (m machine) freeMemory() finding {
	info, err := m.memInfo()
	if err != nil {
		return warn("", "unknown: %v", err)
	}
	free := info["MemAvailable"] * 1024
	text := fmt.Sprintf("%s available of %s", render.Bytes(free), render.Bytes(info["MemTotal"]*1024))
	if free < littleMemory {
		return warn("end other processes, or add memory", "%s", text)
	}
	return ok("%s", text)
}

// memInfo returns the values of /proc/meminfo: sizes in KiB, and counts.
func (m machine) memInfo() (map[string]uint64, error) {
	text, err := m.read("/proc/meminfo")
	if err != nil {
		return nil, err
	}
	info := map[string]uint64{}
	for line := range strings.Lines(text) {
		name, rest, _ := strings.Cut(line, ":")
		if words := strings.Fields(rest); len(words) > 0 {
			if n, err := strconv.ParseUint(words[0], 10, 64); err == nil {
				info[name] = n
			}
		}
	}
	return info, nil
}

// swap warns of swap areas, because a checkpoint has to wait for pages that are swapped out.
func (m machine) swap() finding {
	text, err := m.read("/proc/swaps")
	if err != nil {
		return warn("", "unknown: %v", err)
	}
	areas := len(strings.Split(text, "\n")) - 1 // without the header line
	if areas <= 0 {
		return ok("none")
	}
	return warn("checkpoints stay live, but take longer if guest memory is swapped out; to avoid that, run swapoff -a",
		"%d swap areas", areas)
}
