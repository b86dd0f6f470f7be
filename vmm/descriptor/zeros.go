package descriptor

import (
	"os"
	"reflect"
	"sync"

	"golang.org/x/sys/unix"
)

// zeroFrames are the page frames that the kernel maps when a process reads anonymous memory that it has never written
// to (do_anonymous_page in mm/memory.c, do_huge_pmd_anonymous_page in mm/huge_memory.c). x86 has only one of each size.
// 0 means that we cannot find out.
type zeroFrames struct{ small, huge PageEntry }

func (z zeroFrames) contain(e PageEntry) bool {
	frame := e & entryFrame
	inHuge := z.huge != 0 && frame >= z.huge && frame < z.huge+PageTableBytes/pageBytes
	return e&entryPresent != 0 && (z.small != 0 && frame == z.small || inHuge)
}

// findZeros asks once. The kernel keeps its huge page of zeros until all processes that have mapped it have ended
// (mm_get_huge_zero_page), and this one is then among them.
var findZeros = sync.OnceValue(func() (z zeroFrames) {
	z.small, _ = sharedFrames(unix.MADV_NOHUGEPAGE)
	if first, second := sharedFrames(unix.MADV_HUGEPAGE); first != 0 && second == first+1 {
		z.huge = first
	}
	return z
})

// sharedFrames reads new memory at two boundaries of huge pages. If both get the same frame, it returns that and the
// frame of the next page.
func sharedFrames(advice int) (first, second PageEntry) {
	const size = 3 * PageTableBytes
	room, err := unix.Mmap(-1, 0, size, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return 0, 0
	}
	defer func() { _ = unix.Munmap(room) }() // fails only for invalid arguments
	_ = unix.Madvise(room, advice)           // a kernel without huge pages refuses both
	if unix.Madvise(room, unix.MADV_POPULATE_READ) != nil {
		return 0, 0
	}
	pagemap, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return 0, 0
	}
	defer func() { _ = pagemap.Close() }() // we have only read from it
	addr := uint64(reflect.ValueOf(room).Pointer())
	addr += -addr % PageTableBytes
	var one, other PageTable
	if one.Read(int(pagemap.Fd()), addr, addr+2*pageBytes) != nil ||
		other.Read(int(pagemap.Fd()), addr+PageTableBytes, addr+PageTableBytes+pageBytes) != nil ||
		one.At(0)&other.At(0)&entryPresent == 0 || one.At(0)&entryFrame != other.At(0)&entryFrame {
		return 0, 0
	}
	return one.At(0) & entryFrame, one.At(1) & entryFrame
}
