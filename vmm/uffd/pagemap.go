package uffd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// /proc/PID/pagemap has an entry of 64 bits for every 4 KiB, also in huge pages
// (Documentation/admin-guide/mm/pagemap.rst).
const (
	smallPage  = 4096
	entryBytes = 8

	entryProtected = 1 << 57 // write-protected with userfaultfd; Linux 5.14
)

// entries is a buffer for the entries of one page table.
type entries [512 * entryBytes]byte

// openPagemap opens the page tables of a process. The descriptor keeps referring to that process, even
// if its PID is reused.
func openPagemap(pid int) (int, error) {
	path := fmt.Sprintf("/proc/%d/pagemap", pid)
	file, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return file, nil
}

// readEntries fills b with the entries of the pages from addr on.
func readEntries(pagemap int, b []byte, addr uint64) error {
	for {
		n, err := unix.Pread(pagemap, b, int64(addr/smallPage*entryBytes))
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return os.NewSyscallError("read pagemap", err)
		case n == 0: // the process has no memory any more (pagemap_read in fs/proc/task_mmu.c)
			return unix.ESRCH
		case n == len(b):
			return nil
		}
		// Before Linux 6.5, the kernel omits a page table that turns into a huge page during the read.
	}
}

// Exposed calls found with the address of every page of 4 KiB in the range that is not write-protected
// according to the process's page tables. It allocates nothing, and takes about 3 ms per GiB.
//
// The kernel drops the protection of anonymous pages without notice: when the process discards them
// (zap_pte_range in mm/memory.c), when KSM merges them (replace_page in mm/ksm.c), and in some versions
// when it splits a huge page that contains zeros. Only Protect brings it back. So a page that is
// protected now has been protected ever since the last Protect.
func (u *FD) Exposed(r Range, found func(addr uint64)) error {
	return u.do("read the page tables of", r, func(int, Range) error {
		var table entries
		for addr := r.Addr; addr < r.End(); {
			b := table[:min(uint64(len(table)), (r.End()-addr)/smallPage*entryBytes)]
			err := readEntries(u.pagemap, b, addr)
			if err == nil && !allProtected(b) {
				// Entries of hugetlbfs are read without a lock, and are empty for a moment when a page moves.
				err = readEntries(u.pagemap, b, addr)
			}
			if err != nil {
				return err
			}
			for ; len(b) > 0; b, addr = b[entryBytes:], addr+smallPage {
				if !allProtected(b[:entryBytes]) {
					found(addr)
				}
			}
		}
		return nil
	})
}

func allProtected(b []byte) bool {
	for ; len(b) > 0; b = b[entryBytes:] {
		if binary.LittleEndian.Uint64(b)&entryProtected == 0 {
			return false
		}
	}
	return true
}
