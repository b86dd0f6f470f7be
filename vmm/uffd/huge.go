package uffd

import (
	"fmt"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// HugeBytes returns how much anonymous memory a process has on transparent huge pages, in the mappings that overlap a
// range. It walks all page tables of the process.
func HugeBytes(pid int, r Range) (huge uint64, _ error) {
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	if err != nil {
		return 0, fmt.Errorf("count the huge pages of process %d: %w", pid, err)
	}
	overlaps := false
	for line := range strings.Lines(string(smaps)) {
		var begin, end, kib uint64
		switch name, rest, _ := strings.Cut(line, " "); {
		case !strings.HasSuffix(name, ":"): // the first line of a mapping (proc_pid_smaps(5))
			_, err = fmt.Sscanf(name, "%x-%x", &begin, &end)
			overlaps = begin < r.End() && r.Addr < end
		case overlaps && name == "AnonHugePages:":
			_, err = fmt.Sscan(rest, &kib)
			huge += kib << 10
		}
		if err != nil {
			return 0, fmt.Errorf("count the huge pages of process %d: line %.80q: %w", pid, line, err)
		}
	}
	return huge, nil
}

// Collapse replaces the small pages of a range of anonymous memory by huge ones (MADV_COLLAPSE in madvise(2), since
// Linux 6.1). The kernel refuses if one of them is protected or has never been written to. For another process, the
// caller needs CAP_SYS_NICE.
func (u *FD) Collapse(r Range) error {
	var refusal error // its numbers mean something else than those of an ioctl
	err := u.do("collapse", r, func(int, Range) error {
		refusal = advise(u.process, r, unix.MADV_COLLAPSE)
		return nil
	})
	if err == nil && refusal != nil {
		return fmt.Errorf("collapse %s: %w", r, refusal)
	}
	return err
}

// zerosBecomeHuge reports whether the first write to a huge page of zeros gets a huge page of its own, as since
// Linux 6.13.
var zerosBecomeHuge = sync.OnceValue(func() bool {
	room, err := unix.Mmap(-1, 0, 3*hugePage, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Munmap(room) }() // it was mapped just now
	// The pages around it get the opposite advice, so that it is a mapping of its own.
	page := room[hugePage-addressOf(room)%hugePage:][:hugePage]
	if unix.Madvise(room, unix.MADV_NOHUGEPAGE) != nil || unix.Madvise(page, unix.MADV_HUGEPAGE) != nil {
		return false
	}
	isHuge := func(advice int) bool {
		if unix.Madvise(page, advice) != nil {
			return false
		}
		huge, _ := HugeBytes(os.Getpid(), Range{addressOf(page), hugePage})
		return huge > 0
	}
	return !isHuge(unix.MADV_POPULATE_READ) && isHuge(unix.MADV_POPULATE_WRITE)
})
