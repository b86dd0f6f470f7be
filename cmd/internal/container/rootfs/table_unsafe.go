package rootfs

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// table is an array outside Go's heap. The collector would let as much garbage pile up as it holds, and would end the
// process if there were no memory for it. Only the pages that are used take memory.
type table[T nodeID | node | file] struct {
	of     []T
	mapped []byte
}

func (t *table[T]) allocate(length int) (err error) {
	var one T
	t.mapped, err = unix.Mmap(-1, 0, length*int(unsafe.Sizeof(one)), unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return fmt.Errorf("get memory for the list of files: %w", err)
	}
	// None of the types has a pointer, zeros are a value of each, and a mapping begins at a page.
	t.of = unsafe.Slice((*T)(unsafe.Pointer(unsafe.SliceData(t.mapped))), length)
	return nil
}

// free may be called again, and without allocate.
func (t *table[T]) free() {
	if t.mapped != nil {
		_ = unix.Munmap(t.mapped) // it fails only for what is no mapping
	}
	*t = table[T]{}
}
