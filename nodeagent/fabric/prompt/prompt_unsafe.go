// Package prompt makes system calls that never wait, without the knowledge of Go's scheduler.
//
// An ordinary system call in an idle process wakes the runtime's monitor thread, which then sleeps and wakes once more
// (entersyscall and sysmon in runtime/proc.go). For a lone frame, that costs more than switching the frame does. But
// the monitor also preempts goroutines, so a goroutine that stays busy must make ordinary calls again; see Caller.
package prompt

import (
	"io"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// streak is the number of successful reads in a row after which a goroutine counts as busy.
const streak = 4

// Caller makes the reads of one goroutine: prompt ones while the goroutine often finds nothing to read, and ordinary
// ones while it is busy. The zero value is ready to use.
type Caller struct{ successes int }

// Call is the function Call, for a system call that reads.
func (c *Caller) Call(number, fd uintptr, p unsafe.Pointer, n int, flags uintptr) (int, error) {
	moved, err := call(c.successes >= streak, number, fd, p, n, flags)
	if c.successes++; err != nil {
		c.successes = 0
	}
	return moved, err
}

// Read is the method Read of the stream socket that conn belongs to. It waits for data in the runtime's poller.
func (c *Caller) Read(conn syscall.RawConn, p []byte) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	waited := conn.Read(func(fd uintptr) bool {
		n, err = c.Call(unix.SYS_RECVFROM, fd, unsafe.Pointer(&p[0]), len(p), 0)
		return err != unix.EAGAIN
	})
	switch {
	case waited != nil:
		return 0, waited
	case err != nil:
		return 0, os.NewSyscallError("read", err)
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

// Write sends as much of p as the socket takes at once. The error is unix.EAGAIN if it takes nothing.
func Write(conn syscall.RawConn, p []byte) (n int, err error) {
	if closed := conn.Control(func(fd uintptr) {
		n, err = Call(unix.SYS_SENDTO, fd, unsafe.Pointer(unsafe.SliceData(p)), len(p), unix.MSG_NOSIGNAL)
	}); closed != nil {
		return 0, closed
	}
	return n, err
}

// Call makes a system call of the family of send(2) and recv(2), with MSG_DONTWAIT, on the n bytes or messages at p.
// It returns how many were moved, which is 0 after an error.
func Call(number, fd uintptr, p unsafe.Pointer, n int, flags uintptr) (int, error) {
	return call(false, number, fd, p, n, flags)
}

func call(ordinary bool, number, fd uintptr, p unsafe.Pointer, n int, flags uintptr) (int, error) {
	flags |= unix.MSG_DONTWAIT
	for {
		// Why unsafe: x/sys has no such variants of its wrappers. Why safe: p keeps its memory alive during the call, and
		// the caller vouches for n.
		var moved uintptr
		var errno syscall.Errno
		if ordinary {
			moved, _, errno = unix.Syscall6(number, fd, uintptr(p), uintptr(n), flags, 0, 0)
		} else {
			moved, _, errno = unix.RawSyscall6(number, fd, uintptr(p), uintptr(n), flags, 0, 0)
		}
		switch errno {
		case 0:
			return int(moved), nil
		case unix.EINTR:
		default:
			return 0, errno
		}
	}
}
