package ramblock

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/vmm"
)

// Steady returns an error if the process's memory cannot be write-protected, or if the kernel is going to
// drop the protection all the time.
//
// Swap does no harm. An anonymous page keeps its protection in its swap entry, and a shared page leaves a
// marker in the page table (try_to_unmap_one in mm/rmap.c, do_swap_page in mm/memory.c).
func Steady(mem vmm.Memory, pid int) error {
	if mem.OfProcess() {
		return unmerged(mem, pid)
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(mem.Path, &fs); err != nil {
		return fmt.Errorf("memory file: %w", err)
	}
	if fs.Type != unix.HUGETLBFS_MAGIC && fs.Type != unix.TMPFS_MAGIC {
		return fmt.Errorf("memory file %s is on neither tmpfs nor hugetlbfs: the pages of ordinary files cannot be write-protected; move memory_dir", mem.Path)
	}
	return nil
}

// unmerged returns an error if KSM is merging pages of anonymous memory. A page loses its protection when it
// is merged (replace_page in mm/ksm.c), which would make most checkpoints fail.
func unmerged(mem vmm.Memory, pid int) error {
	run, err := os.ReadFile("/sys/kernel/mm/ksm/run")
	if errors.Is(err, os.ErrNotExist) || err == nil && strings.TrimSpace(string(run)) != "1" {
		return nil
	}
	if err != nil {
		return err
	}
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	if err != nil {
		return err
	}
	if !mergeable(string(smaps), mem) {
		return nil
	}
	return fmt.Errorf("KSM merges the pages of memory %s, which removes their write protection:"+
		" start QEMU with -machine mem-merge=off (libvirt: <nosharepages/>), or turn KSM off", mem.Name)
}

// mergeable reports whether KSM may merge a part of the memory, according to the text of /proc/PID/smaps
// (proc_pid_smaps(5)).
func mergeable(smaps string, mem vmm.Memory) bool {
	inside := false
	for line := range strings.Lines(smaps) {
		var begin, end uint64
		if n, _ := fmt.Sscanf(line, "%x-%x", &begin, &end); n == 2 {
			inside = begin < mem.Addr+mem.Size && mem.Addr < end
		}
		if flags, ok := strings.CutPrefix(line, "VmFlags:"); ok && inside && slices.Contains(strings.Fields(flags), "mg") {
			return true
		}
	}
	return false
}
