package uffd

import (
	"errors"
	"os"
	"runtime"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// maxThreads bounds the threads of Serve. They all take the same locks in the kernel, and 16 of them copy
// about as fast as the memory of a socket allows.
const maxThreads = 16

// SetThreads says how many threads of the process may write at the same time. Serve then calls its handle
// function from as many threads, but from no more than there are processors. It has no effect on a running Serve.
func (u *FD) SetThreads(n int) { u.threads.Store(int32(min(max(n, 1), runtime.NumCPU(), maxThreads))) }

// Threads returns how many threads Serve uses.
func (u *FD) Threads() int { return max(int(u.threads.Load()), 1) }

// serveInParallel is Serve with several threads. If one fails, all end.
func (u *FD) serveInParallel(file, wake, process int, handle func([]Fault)) error {
	var group errgroup.Group
	for range u.Threads() {
		group.Go(func() error {
			defer u.Stop()
			return serveShare(file, wake, process, handle)
		})
	}
	return group.Wait()
}

// serveShare serves one fault at a time, and leaves the others to idle threads. Each thread has its own epoll
// instance, because with EPOLLEXCLUSIVE a fault then wakes only one of them (epoll_ctl(2)).
func serveShare(file, wake, process int, handle func([]Fault)) (err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	defer func() { err = errors.Join(err, unix.Close(poll)) }()
	events := []unix.EpollEvent{
		{Fd: int32(file), Events: unix.EPOLLIN | unix.EPOLLEXCLUSIVE},
		{Fd: int32(wake), Events: unix.EPOLLIN},
		{Fd: int32(process), Events: unix.EPOLLIN},
	}
	for _, e := range events {
		if e.Fd < 0 { // our own process
			continue
		}
		if err := unix.EpollCtl(poll, unix.EPOLL_CTL_ADD, int(e.Fd), &e); err != nil {
			return os.NewSyscallError("epoll_ctl", err)
		}
	}
	var messages [1]message
	var faults [1]Fault
	for {
		n, err := unix.EpollWait(poll, events, -1)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("epoll_wait", err)
		}
		for _, e := range events[:max(n, 0)] {
			switch {
			case int(e.Fd) == wake:
				return nil
			case int(e.Fd) == process:
				return ErrGone
			case e.Events&unix.EPOLLERR != 0:
				return errors.New("epoll reports an error on userfaultfd")
			}
		}
		if err := pass(file, messages[:], faults[:], handle); err != nil {
			return err
		}
	}
}
