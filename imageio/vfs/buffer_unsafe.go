package vfs

import (
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// BufferBytes is the size of a Buffer: a huge page, and a multiple of the usual stripes of parallel file systems.
const BufferBytes = 2 << 20

// Buffer is memory for one large read or write. It is aligned for direct I/O. Where the kernel allows, it is one huge
// page, which a device transfers as one segment instead of 512.
type Buffer [BufferBytes]byte

var idleBuffers = sync.Pool{New: func() any {
	room := make([]byte, 2*BufferBytes)
	// Only the number of the address is used. Go does not move objects on the heap.
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(room))) % BufferBytes
	b := (*Buffer)(room[skip:])
	// Both calls are only hints. The first drops pages that are there already, also in the unused half; they hold zeros.
	_ = unix.Madvise(room, unix.MADV_DONTNEED)
	_ = unix.Madvise(b[:], unix.MADV_HUGEPAGE)
	return b
}}

// NewBuffer returns a Buffer with any content.
func NewBuffer() *Buffer { return idleBuffers.Get().(*Buffer) }

// Release lets NewBuffer return b again. Do not call it after a read or write of b has failed: an abandoned
// operation may still use the memory.
func (b *Buffer) Release() { idleBuffers.Put(b) }
