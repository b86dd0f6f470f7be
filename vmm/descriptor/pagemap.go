package descriptor

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

// PageEntry is what /proc/PID/pagemap says about 4 KiB of a process's memory, also within a huge page
// (Documentation/admin-guide/mm/pagemap.rst).
type PageEntry uint64

const (
	entryBytes = 8

	entryFrame     PageEntry = 1<<55 - 1 // number of the page frame; 0 without CAP_SYS_ADMIN
	entryProtected PageEntry = 1 << 57
	entrySwapped   PageEntry = 1 << 62
	entryPresent   PageEntry = 1 << 63
)

// Protected reports whether the page is write-protected with userfaultfd. Linux shows that since 5.14.
func (e PageEntry) Protected() bool { return e&entryProtected != 0 }

// Exists reports whether the process has the page, in memory or in swap space.
func (e PageEntry) Exists() bool { return e&(entryPresent|entrySwapped) != 0 }

// Vacant reports whether the process has no page here, and has lost none.
//
// Write protection may leave a marker, which looks like a page in swap space: its type is one of the two highest
// (SWP_PTE_MARKER in include/linux/swap.h), and its offset is 1. Without CAP_SYS_ADMIN, both are hidden.
// Such an entry is vacant only with unswapped, which says that the process has no page in swap space.
func (e PageEntry) Vacant(unswapped bool) bool {
	const typeBits, markerTypes = 5, 30
	frame := e & entryFrame
	marker := frame>>typeBits == 1 && frame%(1<<typeBits) >= markerTypes || frame == 0 && unswapped
	return !e.Exists() || e&entryPresent == 0 && e.Protected() && marker
}

// PageTableBytes is the most memory that a PageTable describes.
const PageTableBytes = 512 * pageBytes

// PageTable holds the entries of consecutive pages.
type PageTable struct {
	raw   [PageTableBytes / pageBytes * entryBytes]byte
	pages int
}

// Read reads the entries of the memory from addr to end, or of its first PageTableBytes, from the descriptor
// of a process's pagemap. It allocates nothing. The error is ESRCH if the process has ended.
func (t *PageTable) Read(pagemap int, addr, end uint64) error {
	t.pages = int(min(end-addr+pageBytes-1, PageTableBytes) / pageBytes)
	for {
		n, err := unix.Pread(pagemap, t.raw[:t.pages*entryBytes], int64(addr/pageBytes*entryBytes))
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return os.NewSyscallError("read pagemap", err)
		case n == t.pages*entryBytes:
			return nil
		case n == 0: // pagemap_read in fs/proc/task_mmu.c
			return unix.ESRCH
		}
		// Older kernels omit a page table that turns into a huge page during the read (pagemap_pmd_range).
	}
}

// Len returns the number of entries.
func (t *PageTable) Len() int { return t.pages }

// At returns entry i.
func (t *PageTable) At(i int) PageEntry {
	return PageEntry(binary.LittleEndian.Uint64(t.raw[i*entryBytes:]))
}

// isProcessMemory reports whether f was opened as /proc/PID/mem.
func isProcessMemory(f *os.File) bool {
	is, _ := filepath.Match("/proc/*/mem", f.Name()) // fails only for a bad pattern
	return is
}

// anonymousData is Data for private memory of a process. A page is a hole if neither the process nor a file that it
// maps there has it, or if it is the kernel's shared page of zeros.
func anonymousData(mem *os.File, base, size int64) (set extent.Set, err error) {
	below, err := mappedData(filepath.Dir(mem.Name()), base, size)
	if err != nil || below.Bytes() >= size {
		return below, err
	}
	pagemap, err := os.Open(filepath.Join(filepath.Dir(mem.Name()), "pagemap"))
	if err != nil {
		return set, err
	}
	defer func() { err = errors.Join(err, pagemap.Close()) }()
	var table PageTable
	var run extent.Extent
	zeros := findZeros()
	for off := int64(0); off < size; off += PageTableBytes {
		if err := table.Read(int(pagemap.Fd()), uint64(base+off), uint64(base+size)); err != nil {
			return extent.Set{}, fmt.Errorf("find data of %s: %w", mem.Name(), err)
		}
		for i := range table.Len() {
			e := table.At(i)
			if e.Vacant(false) || zeros.contain(e) {
				continue
			}
			if at := off + int64(i)*pageBytes; at != run.End() {
				set.Add(run)
				run = extent.Extent{Off: at}
			}
			run.Len += pageBytes
		}
	}
	set.Add(run)
	return set.Union(below), nil
}
