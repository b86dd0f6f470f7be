package prompt

import (
	"io"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Socket repeats calls on one socket without allocating memory, as a function literal for syscall.RawConn would.
//
// Concurrency: one goroutine at a time.
type Socket struct {
	conn   syscall.RawConn
	caller Caller
	try    func(fd uintptr) bool
	once   func(fd uintptr)

	// The arguments and results of the present call.
	number, flags uintptr
	p             unsafe.Pointer
	n, moved      int
	err           error
}

// NewSocket returns a Socket for conn.
func NewSocket(conn syscall.RawConn) *Socket {
	s := &Socket{conn: conn}
	s.once = func(fd uintptr) { s.moved, s.err = Call(s.number, fd, s.p, s.n, s.flags) }
	s.try = func(fd uintptr) bool {
		s.moved, s.err = s.caller.Call(s.number, fd, s.p, s.n, s.flags)
		return s.err != unix.EAGAIN
	}
	return s
}

// Read is Caller.Read.
func (s *Socket) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	// Why unsafe and why safe: see call.
	s.number, s.p, s.n, s.flags = unix.SYS_RECVFROM, unsafe.Pointer(&p[0]), len(p), 0
	switch waited := s.conn.Read(s.try); {
	case waited != nil:
		return 0, waited
	case s.err != nil:
		return 0, os.NewSyscallError("read", s.err)
	case s.moved == 0:
		return 0, io.EOF
	}
	return s.moved, nil
}

// TryWrite is the function Write.
func (s *Socket) TryWrite(p []byte) (int, error) {
	return s.Call(unix.SYS_SENDTO, unsafe.Pointer(unsafe.SliceData(p)), len(p), unix.MSG_NOSIGNAL)
}

// Call is the function Call.
func (s *Socket) Call(number uintptr, p unsafe.Pointer, n int, flags uintptr) (int, error) {
	s.number, s.p, s.n, s.flags = number, p, n, flags
	closed := s.conn.Control(s.once)
	if s.p = nil; closed != nil {
		return 0, closed
	}
	return s.moved, s.err
}

// Unread returns how many bytes the kernel charges for what a socket has sent and its peer has not read.
func Unread(fd uintptr) (int, error) {
	var n int32
	// Why unsafe: the wrapper in x/sys makes an ordinary call. Why safe: SIOCOUTQ writes one int (unix(7)).
	if _, _, errno := unix.RawSyscall(unix.SYS_IOCTL, fd, unix.SIOCOUTQ, uintptr(unsafe.Pointer(&n))); errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
