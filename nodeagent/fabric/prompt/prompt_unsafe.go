// Package prompt makes system calls that never wait, without the knowledge of Go's scheduler.
//
// An ordinary system call in an idle process wakes the runtime's monitor thread, which then sleeps and wakes once more
// (entersyscall and sysmon in runtime/proc.go). For a lone frame, that costs more than switching the frame does. But
// the monitor also preempts goroutines, so a goroutine that stays busy must make ordinary calls again; see Caller.
package prompt

import (
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// patience is how long a goroutine may always find something to read before it counts as busy. It is the time slice of
// the monitor (forcePreemptNS in runtime/proc.go). Once woken, the monitor interrupts every 20 µs, so a stream whose
// goroutines often rest is much cheaper without it.
const patience = 10 * time.Millisecond

// Caller makes the reads of one goroutine: prompt ones while the goroutine often finds nothing to read, and ordinary
// ones while it is busy. The zero value is ready to use.
type Caller struct {
	since time.Time // of the first read after the last one that failed; zero: there is none
}

// Call is the function Call, for a system call that reads.
func (c *Caller) Call(number, fd uintptr, p unsafe.Pointer, n int, flags uintptr) (int, error) {
	moved, err := call(!c.since.IsZero() && time.Since(c.since) > patience, number, fd, p, n, flags)
	if err != nil {
		c.since = time.Time{}
	} else if c.since.IsZero() {
		c.since = time.Now()
	}
	return moved, err
}

// Read is the method Read of the stream socket that conn belongs to. It waits for data in the runtime's poller.
func (c *Caller) Read(conn syscall.RawConn, p []byte) (int, error) {
	s := NewSocket(conn)
	s.caller = *c
	defer func() { *c = s.caller }()
	return s.Read(p)
}

// Write sends as much of p as the socket takes at once. The error is unix.EAGAIN if it takes nothing.
func Write(conn syscall.RawConn, p []byte) (n int, err error) { return NewSocket(conn).TryWrite(p) }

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
