package uffd

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
)

// smallPage is the size of an ordinary page.
const smallPage = 4096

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

// Exposed calls found with the address of every page of 4 KiB in the range that is not write-protected
// according to the process's page tables. It allocates nothing.
//
// The kernel drops the protection of anonymous pages without notice when the process discards them
// (zap_pte_range in mm/memory.c). Many versions also do when KSM merges them (replace_page in mm/ksm.c),
// and when they split a huge page that contains zeros. Only Protect brings it back. So a page that is
// protected now has been protected ever since the last Protect.
//
// PAGEMAP_SCAN cannot replace the reading. Kernels differ in whether it reports empty entries, and pages of a mapping
// that is no longer registered, as written (pagemap_page_category in fs/proc/task_mmu.c).
func (u *FD) Exposed(r Range, found func(addr uint64)) error {
	return u.exposed(r, descriptor.PageEntry.Protected, found)
}

func (u *FD) exposed(r Range, safe func(descriptor.PageEntry) bool, found func(addr uint64)) error {
	return u.do("read the page tables of", r, func(int, Range) error {
		var table descriptor.PageTable
		for addr := r.Addr; addr < r.End(); addr += descriptor.PageTableBytes {
			if err := table.Read(u.pagemap, addr, r.End()); err != nil {
				return err
			}
			if allSafe(&table, safe) {
				continue
			}
			// Entries of hugetlbfs are read without a lock, and are empty for a moment when a page moves.
			if err := table.Read(u.pagemap, addr, r.End()); err != nil {
				return err
			}
			for i := range table.Len() {
				if !safe(table.At(i)) {
					found(addr + uint64(i)*smallPage)
				}
			}
		}
		return nil
	})
}

func allSafe(table *descriptor.PageTable, safe func(descriptor.PageEntry) bool) bool {
	for i := range table.Len() {
		if !safe(table.At(i)) {
			return false
		}
	}
	return true
}
