package capture

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

// pageBytes is the size of the pages that are left out of a copy if they are zero.
const pageBytes = 4096

// mapAnonymous maps size bytes of zeros, which only take memory where they are written to. That will be in data.
func mapAnonymous(size int64, data extent.Set) ([]byte, error) {
	b, err := unix.Mmap(-1, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return nil, fmt.Errorf("reserve %d bytes for a memory copy: %w", size, mapFault(err))
	}
	// Huge pages make the first writes to the copy several times cheaper. Around scattered data, they would take up to
	// 512 times its size. A kernel without them returns errors, which do no harm.
	_ = unix.Madvise(b, unix.MADV_NOHUGEPAGE)
	advised := 0
	for e := range data.All() {
		if e.Len >= slabBytes && advised < maxHugeParts {
			_ = unix.Madvise(b[e.Off:e.End()], unix.MADV_HUGEPAGE)
			advised++
		}
	}
	return b, nil
}

// maxHugeParts bounds the parts of a copy that get huge pages. Each takes two of the 65,530 mappings of a process.
const maxHugeParts = 256

// mapFault is the error of a mapping. Without address space (RLIMIT_AS, or strict overcommit), a copy does not fit.
func mapFault(err error) error {
	if errors.Is(err, unix.ENOMEM) {
		return fmt.Errorf("%w: %w", ErrOverBudget, err)
	}
	return err
}

// mapSlab maps a slab at the boundary of a huge page, or returns nil. Linux 6.1 does not align it by itself. The upper
// end is kept, so that it joins the slab before it: a process may have only 65,530 mappings.
//
// Why unsafe: unix.Munmap cannot unmap a part. Why safe: the slice lies within the part that stays mapped.
func mapSlab() []byte {
	const size = 2 * slabBytes
	room, err := unix.MmapPtr(-1, 0, nil, size, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return nil
	}
	below := slabBytes - uintptr(room)%slabBytes
	_ = unix.MunmapPtr(room, below) // pages that stay are never touched
	if above := slabBytes - below; above > 0 {
		_ = unix.MunmapPtr(unsafe.Add(room, size-above), above)
	}
	bytes := unsafe.Slice((*byte)(unsafe.Add(room, below)), slabBytes)
	_ = unix.Madvise(bytes, unix.MADV_HUGEPAGE) // see mapAnonymous
	return bytes
}

func unmapSlab(bytes []byte) {
	if unix.MunmapPtr(unsafe.Pointer(unsafe.SliceData(bytes)), slabBytes) != nil { // there are too many mappings
		_ = unix.Madvise(bytes, unix.MADV_DONTNEED)
	}
}

// mapFile maps the first size bytes of f for reading.
func mapFile(f *os.File, size int64) ([]byte, error) {
	b, err := unix.Mmap(int(f.Fd()), 0, int(size), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", f.Name(), mapFault(err))
	}
	return b, nil
}

// isZero reports whether p, which consists of whole pages, contains only zeros.
//
// Why unsafe: it compares eight bytes at a time. Why safe: mappings are page-aligned and offsets
// are multiples of the page size, so every word is aligned and inside p.
func isZero(p []byte) bool {
	words := unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(p))), len(p)/8)
	for len(words) >= 8 {
		w := words[:8:8]
		if w[0]|w[1]|w[2]|w[3]|w[4]|w[5]|w[6]|w[7] != 0 {
			return false
		}
		words = words[8:]
	}
	for _, w := range words {
		if w != 0 {
			return false
		}
	}
	return true
}
