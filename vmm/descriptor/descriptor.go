// Package descriptor uses and duplicates the descriptors of open files and sockets. It also
// finds the holes of a file.
//
// Do not use os.File.Fd for that: it switches the open file to blocking mode, which affects
// every descriptor of that open file, even in other processes.
package descriptor

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
	"fermata/vmm/yama"
)

// With calls use with the descriptor of c and returns its error. The descriptor stays open
// until use returns.
func With(c syscall.Conn, use func(fd int) error) error { return rawfd.With(c, use) }

// Copy duplicates the descriptor of c. The caller must close the duplicate. It is close-on-exec.
func Copy(c syscall.Conn) (fd int, err error) { return duplicate(c, unix.F_DUPFD_CLOEXEC) }

// Inheritable is Copy for a duplicate that stays open across execve(2).
func Inheritable(c syscall.Conn) (fd int, err error) { return duplicate(c, unix.F_DUPFD) }

func duplicate(c syscall.Conn, command int) (fd int, err error) {
	fd = -1
	err = With(c, func(original int) (err error) {
		fd, err = unix.FcntlInt(uintptr(original), command, 0)
		return err
	})
	return fd, err
}

// CopyFile returns a duplicate of f with its own descriptor.
func CopyFile(f *os.File) (*os.File, error) {
	fd, err := Copy(f)
	if err != nil {
		return nil, fmt.Errorf("copy descriptor of %s: %w", f.Name(), err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

// Take duplicates descriptor fd of the process pid into this one (pidfd_getfd(2)). The caller must
// close the duplicate. It is close-on-exec.
func Take(pid, fd int) (int, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return -1, os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(pidfd)
	taken, err := unix.PidfdGetfd(pidfd, fd, 0)
	return taken, yama.Explain(os.NewSyscallError("pidfd_getfd", err))
}

// Readable waits until fd is readable or has hung up, but at most for limit, and reports whether it
// is. A pidfd becomes readable when its process ends (pidfd_open(2)).
func Readable(fd int, limit time.Duration) (bool, error) {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	for deadline := time.Now().Add(limit); ; {
		left := max(0, time.Until(deadline)) // poll(2) would wait forever for a negative time
		n, err := unix.Poll(fds, int(left.Milliseconds()))
		if !errors.Is(err, unix.EINTR) {
			return n > 0, os.NewSyscallError("poll", err)
		}
	}
}

// Peer returns the process at the other end of a unix socket: the one that connected, or the one
// that created the listener (SO_PEERCRED, unix(7)).
func Peer(c syscall.Conn) (peer *unix.Ucred, err error) {
	err = With(c, func(fd int) (err error) {
		peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return os.NewSyscallError("SO_PEERCRED", err)
	})
	return peer, err
}
