package uffd

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Fault is a write that waits for Unprotect. The same write may be reported more than
// once if a signal interrupts its thread.
type Fault struct {
	Addr uint64 // address of the page
	// Missing says that it is any access to a page that does not exist, and that it waits for Wake; see RegisterMissing.
	Missing bool
}

// batch is the maximum number of faults in one read. Usually fewer threads of a guest
// wait at the same time.
const batch = 64

// Serve passes faults to handle, in batches. It returns nil after Stop or Close, and
// ErrGone after the process has ended. It allocates nothing per fault. handle must not
// keep the slice. The writing thread waits until somebody calls Unprotect for the page,
// not necessarily handle.
//
// After SetThreads, handle may be called from several threads at once.
//
// Serve occupies an operating system thread. If all processors of the Go program are
// busy, that thread may wait up to 10 ms after a fault before it runs (the scheduler's
// preemption interval, runtime/proc.go). To avoid this, set runtime.GOMAXPROCS to one
// more than the number of busy goroutines.
func (u *FD) Serve(handle func([]Fault)) error {
	u.serving.Lock()
	defer u.serving.Unlock()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	u.mu.RLock()
	file, wake, process := u.file, u.wakeFD, u.process // they stay open: Close waits for serving
	u.mu.RUnlock()
	if file < 0 {
		return nil
	}
	if u.Threads() > 1 {
		return u.serveInParallel(file, wake, process, handle)
	}
	var messages [batch]message
	var faults [batch]Fault
	poll := []unix.PollFd{
		{Fd: int32(file), Events: unix.POLLIN},
		{Fd: int32(wake), Events: unix.POLLIN},
		{Fd: int32(process), Events: unix.POLLIN}, // ignored when negative (poll(2))
	}
	for {
		if _, err := unix.Poll(poll, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("poll", err)
		}
		switch {
		case poll[1].Revents != 0:
			return nil
		case poll[2].Revents != 0:
			// A userfaultfd does not report the end of its process, but a pidfd does.
			return ErrGone
		case poll[0].Revents&unix.POLLERR != 0:
			return errors.New("poll reports an error on userfaultfd")
		case poll[0].Revents&unix.POLLIN == 0:
			continue
		}
		if err := pass(file, messages[:], faults[:], handle); err != nil {
			return err
		}
	}
}

// pass reads as many faults as are available and fit into the buffers, and passes them to handle.
func pass(file int, messages []message, faults []Fault, handle func([]Fault)) error {
	n, err := read(file, messages)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
		return nil // the write was interrupted or has completed, or another thread has it
	}
	if err != nil {
		return os.NewSyscallError("read userfaultfd", err)
	}
	for i := range n {
		if faults[i], err = messages[i].fault(); err != nil {
			return err
		}
	}
	handle(faults[:n])
	return nil
}

// fault decodes a message.
func (m message) fault() (Fault, error) {
	if m.event != eventPagefault {
		return Fault{}, fmt.Errorf("userfaultfd reported event %#x, which was not requested", m.event)
	}
	return Fault{Addr: m.address, Missing: m.flags&flagWriteProtect == 0}, nil
}
