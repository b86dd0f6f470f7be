package port

import (
	"unsafe"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/prompt"
)

// batchSize is the largest number of frames that one system call moves. Switching a frame of
// 64 bytes costs about a microsecond, and so does a system call. Batches of more than 16 frames
// would gain little, and frames that a reader is switching delay a cut.
const batchSize = 16

// batch holds the arguments of recvmmsg(2) and sendmmsg(2): one place per datagram.
//
// Concurrency: one goroutine at a time.
type batch struct {
	headers []mmsghdr
	vectors []unix.Iovec
	reader  prompt.Caller
}

// mmsghdr is struct mmsghdr of sys/socket.h.
type mmsghdr struct {
	header unix.Msghdr
	length uint32 // number of bytes moved
	_      [4]byte
}

func newBatch() batch {
	b := batch{headers: make([]mmsghdr, batchSize), vectors: make([]unix.Iovec, batchSize)}
	for i := range b.headers {
		b.headers[i].header.Iov = &b.vectors[i]
		b.headers[i].header.SetIovlen(1)
	}
	return b
}

// newInBatch makes a batch for receiving, with a buffer in each place. The kernel allocates the
// memory of a buffer page by page, so that large buffers cost little until long frames arrive.
func newInBatch() (b batch, buffers [][]byte) {
	b = newBatch()
	buffers = make([][]byte, batchSize)
	for i := range buffers {
		buffers[i] = make([]byte, frame.Max+1)
		b.set(i, buffers[i])
	}
	return b, buffers
}

// set puts data into place i. data must not be empty.
func (b *batch) set(i int, data []byte) {
	b.vectors[i].Base = &data[0]
	b.vectors[i].SetLen(len(data))
}

// clear drops the references to the data in the first n places, so that it can be
// garbage-collected.
func (b *batch) clear(n int) {
	for i := range n {
		b.vectors[i].Base = nil
	}
}

// send sends up to n datagrams, without blocking, and returns how many were sent. On error none was.
//
// Why unsafe: x/sys wraps neither sendmmsg nor recvmmsg. Why safe: b holds the batchSize headers that
// the kernel uses, and all memory that they point to.
func (b *batch) send(s *prompt.Socket, n int) (int, error) {
	return s.Call(unix.SYS_SENDMMSG, unsafe.Pointer(&b.headers[0]), n, 0)
}

// receive is like send, and fills as many places as it can.
func (b *batch) receive(fd uintptr) (int, error) {
	return b.reader.Call(unix.SYS_RECVMMSG, fd, unsafe.Pointer(&b.headers[0]), batchSize, 0)
}
