// Package uffd write-protects memory of another process, and reports the writes that
// hit the protection. It uses userfaultfd (userfaultfd(2), ioctl_userfaultfd(2)), and checks
// the result in the process's page tables. Anonymous memory needs Linux 5.14, and shared memory 5.19.
//
// The other process itself creates the descriptor (Take, package inject), but then only
// the caller holds it. When the caller dies, the kernel drops all protection and wakes
// all waiting threads. The other process therefore never hangs because of us. Memory whose pages are
// still missing needs the opposite; see Plant.
//
// The package only reports faults. The caller decides what to do about them.
//
// It does not use UFFD_FEATURE_WP_ASYNC to track writes between checkpoints. A region can have only
// one userfaultfd, so writes could be missed while one is exchanged for the other.
//
// Lock order: FD.mu is the only lock that ioctls need; they hold it for reading.
package uffd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
	"fermata/vmm/inject"
	"fermata/vmm/yama"
)

// Errors, always wrapped.
var (
	// ErrGone: the protected process has ended.
	ErrGone = errors.New("protected process is gone")
	// ErrRevoked: the range is not registered, for example because of Revoke.
	ErrRevoked = errors.New("memory is no longer registered with userfaultfd")
	// ErrClosed: the FD was closed.
	ErrClosed = errors.New("userfaultfd is closed")
)

// Device gives a userfaultfd to whoever may open it (Linux 6.1).
const Device = "/dev/userfaultfd"

// Range is a range of addresses in the protected process. It consists of whole pages.
type Range struct{ Addr, Len uint64 }

func (r Range) String() string { return fmt.Sprintf("[%#x,+%#x)", r.Addr, r.Len) }

// FD is a userfaultfd for write protection.
//
// Concurrency: all methods may be called from any goroutine, but only one may call Serve.
type FD struct {
	pid     int // of the protected process
	process int // pidfd of the protected process; -1 for our own

	mu      sync.RWMutex // held for reading during an ioctl, so that the descriptor cannot be closed and reused
	file    int          // guarded by mu; -1 once closed
	wakeFD  int          // guarded by mu; an eventfd that ends Serve
	pagemap int          // guarded by mu; the page tables of the protected process

	stop    sync.Once
	serving sync.Mutex   // held by Serve
	threads atomic.Int32 // see SetThreads
}

// Process is a process whose memory is to be protected.
type Process struct {
	PID int

	// Lend duplicates a descriptor into the process and returns its number there; done
	// closes it there. It is needed for processes that may not create a userfaultfd for
	// faults in the kernel, like QEMU under libvirt. nil if there is no way to do it.
	Lend func(context.Context, *os.File) (number int, done func() error, err error)

	Threads int // see FD.SetThreads; optional
}

// Take makes a process create a userfaultfd for its memory, duplicates the descriptor
// into this process and closes the original.
//
// The process must be permitted to handle faults in the kernel as well (CAP_SYS_PTRACE,
// or vm.unprivileged_userfaultfd=1). Otherwise we must be permitted to open
// /dev/userfaultfd (Linux 6.1), which Take then lends to the process.
func Take(ctx context.Context, p Process) (*FD, error) { return take(ctx, p, false) }

// take is Take. If keep is set, the process keeps the original.
func take(ctx context.Context, p Process, keep bool) (*FD, error) {
	process, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil, fmt.Errorf("take userfaultfd of process %d: %w", p.PID, ErrGone)
	}
	if err != nil {
		return nil, fmt.Errorf("take userfaultfd of process %d: pidfd_open: %w", p.PID, err)
	}
	file, err := takeFrom(ctx, p.PID, process, keep, unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK)
	if errors.Is(err, unix.EPERM) && p.Lend != nil {
		file, err = takeByDevice(ctx, p, process, keep)
	}
	switch {
	case err == nil:
		u, err := newFD(file, p.PID, process)
		if err == nil {
			u.SetThreads(p.Threads)
		}
		return u, err
	case errors.Is(err, unix.EPERM):
		err = fmt.Errorf("the process may not create a userfaultfd that handles faults in the kernel:"+
			" set vm.unprivileged_userfaultfd to 1, run it with CAP_SYS_PTRACE, or use Linux 6.1 with /dev/userfaultfd: %w", err)
	case errors.Is(err, inject.ErrGone):
		err = fmt.Errorf("%w: %w", ErrGone, err)
	}
	return nil, errors.Join(fmt.Errorf("take userfaultfd of process %d: %w", p.PID, err), unix.Close(process))
}

// takeByDevice is like takeFrom, but uses /dev/userfaultfd. Only the mode of that file
// determines who may use it (fs/userfaultfd.c). So we open it, and the process uses our
// descriptor.
func takeByDevice(ctx context.Context, p Process, process int, keep bool) (file int, err error) {
	device, err := os.OpenFile(Device, os.O_RDWR, 0)
	if err != nil {
		return -1, errors.Join(unix.EPERM, err)
	}
	defer device.Close()
	number, done, err := p.Lend(ctx, device)
	if err != nil {
		return -1, err
	}
	file, err = takeFrom(ctx, p.PID, process, keep, unix.SYS_IOCTL, uintptr(number), ioctlNew, unix.O_CLOEXEC|unix.O_NONBLOCK)
	return orClose(file, errors.Join(err, done()))
}

// takeFrom makes the process create a userfaultfd with the given system call.
func takeFrom(ctx context.Context, pid, process int, keep bool, call uintptr, args ...uintptr) (file int, err error) {
	file = -1
	err = inject.With(ctx, pid, func(t *inject.Thread) (err error) {
		theirs, err := t.Syscall(call, args...)
		if err != nil {
			return fmt.Errorf("userfaultfd: %w", err)
		}
		if file, err = unix.PidfdGetfd(process, int(theirs), 0); err != nil {
			err = os.NewSyscallError("pidfd_getfd", err)
		}
		if keep && err == nil && yama.NeedsAdmission() { // so that our other children can borrow the descriptor
			_, err = t.Syscall(unix.SYS_PRCTL, unix.PR_SET_PTRACER, uintptr(os.Getpid()))
			err = os.NewSyscallError("prctl", err)
		}
		if keep && err == nil {
			return nil
		}
		if _, closeErr := t.Syscall(unix.SYS_CLOSE, theirs); closeErr != nil {
			err = errors.Join(err, fmt.Errorf("close the process's copy: %w", closeErr))
		}
		return err
	})
	return orClose(file, err)
}

// orClose returns a file and an error unchanged, but closes the file if there is an error.
func orClose(file int, err error) (int, error) {
	if err != nil && file >= 0 {
		return -1, errors.Join(err, unix.Close(file))
	}
	return file, err
}

// New returns an FD for this process's own memory, for tests and probes.
func New() (*FD, error) {
	file, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK, 0, 0)
	if errno == unix.EPERM {
		if device, err := os.OpenFile(Device, os.O_RDWR, 0); err == nil {
			file, _, errno = unix.Syscall(unix.SYS_IOCTL, device.Fd(), ioctlNew, unix.O_CLOEXEC|unix.O_NONBLOCK)
			_ = device.Close() // nothing was written
		}
	}
	if errno != 0 {
		return nil, os.NewSyscallError("userfaultfd", errno)
	}
	return newFD(int(file), os.Getpid(), -1)
}

// newFD takes ownership of file and process.
func newFD(file, pid, process int) (*FD, error) {
	u := &FD{pid: pid, process: process, file: file, wakeFD: -1, pagemap: -1}
	err := enable(file)
	if err == nil {
		err = u.openHelpers()
	}
	if err != nil {
		return nil, errors.Join(err, u.closeFiles())
	}
	return u, nil
}

// openHelpers opens the descriptors that u needs besides the userfaultfd.
func (u *FD) openHelpers() (err error) {
	if u.pagemap, err = openPagemap(u.pid); err != nil {
		return err
	}
	u.wakeFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	return os.NewSyscallError("eventfd", err)
}

// linkOfDescriptor is the target of a userfaultfd's link in /proc/PID/fd.
const linkOfDescriptor = "anon_inode:[userfaultfd]"

// Register registers the range, so that it can be protected. The range must consist of
// anonymous, shared (tmpfs) or huge-page memory, else the error is EINVAL. It is EBUSY if
// the range is registered with another userfaultfd.
func (u *FD) Register(r Range) error { return u.do("register", r, register) }

// Unregister drops all protection of the range and wakes the threads that wait in it.
func (u *FD) Unregister(r Range) error { return u.do("unregister", r, unregister) }

// Number returns the descriptor's number in this process, for Revoke, or -1 once closed.
func (u *FD) Number() int {
	u.mu.RLock()
	defer u.mu.RUnlock()
	return u.file
}

// Revoke drops the protection of ranges that another process, which hangs, has set up with
// its userfaultfd number fd. It wakes the threads that wait in the ranges. If the holder
// recovers, its calls for these ranges return ErrRevoked.
func Revoke(holder, fd int, ranges []Range) error {
	file, err := descriptor.Take(holder, fd)
	if err != nil {
		return fmt.Errorf("revoke userfaultfd of process %d: %w", holder, err)
	}
	defer unix.Close(file)
	link, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", file))
	if err == nil && link != linkOfDescriptor {
		err = fmt.Errorf("its descriptor %d is %s", fd, link)
	}
	if err != nil {
		return fmt.Errorf("revoke userfaultfd of process %d: %w", holder, err)
	}
	copied := &FD{process: -1, file: file, wakeFD: -1, pagemap: -1}
	var errs []error
	for _, r := range ranges {
		errs = append(errs, copied.Unregister(r))
	}
	return errors.Join(errs...)
}

// Protect write-protects the range. Once it has returned, every write to the range causes a fault.
// In shared memory, that includes pages that do not exist yet. For anonymous memory, see ProtectAnonymous.
func (u *FD) Protect(r Range) error {
	return u.do("protect", r, func(file int, r Range) error { return writeProtect(file, r, true) })
}

// Unprotect removes the write protection of the range and wakes the threads that wait in
// it. It is idempotent.
func (u *FD) Unprotect(r Range) error {
	return u.do("unprotect", r, func(file int, r Range) error { return writeProtect(file, r, false) })
}

// do runs an ioctl and retries it while the process is changing its mappings.
func (u *FD) do(what string, r Range, ioctl func(int, Range) error) error {
	u.mu.RLock()
	defer u.mu.RUnlock()
	if u.file < 0 {
		return fmt.Errorf("%s %s: %w", what, r, ErrClosed)
	}
	for {
		err := ioctl(u.file, r)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, unix.EAGAIN):
			// The process is changing its mappings (ioctl_userfaultfd(2)).
		case errors.Is(err, unix.ESRCH):
			return fmt.Errorf("%s %s: %w", what, r, ErrGone)
		case errors.Is(err, unix.ENOENT):
			return fmt.Errorf("%s %s: %w", what, r, ErrRevoked)
		default:
			return fmt.Errorf("%s %s: %w", what, r, err)
		}
	}
}

// Stop makes Serve return. It is idempotent.
func (u *FD) Stop() {
	u.stop.Do(func() {
		u.mu.RLock()
		defer u.mu.RUnlock()
		if u.wakeFD >= 0 {
			_, _ = unix.Write(u.wakeFD, []byte{1, 0, 0, 0, 0, 0, 0, 0}) // can fail only if the counter overflows
		}
	})
}

// Close stops Serve and waits for it, drops all protection and wakes all waiting
// threads. It is idempotent. The handle function of Serve must not call it.
func (u *FD) Close() error {
	u.Stop()
	u.serving.Lock()
	defer u.serving.Unlock()
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closeFiles()
}

// closeFiles closes all open descriptors.
//
// Preconditions: nobody else uses u.
func (u *FD) closeFiles() error {
	var errs []error
	for _, fd := range []*int{&u.file, &u.wakeFD, &u.pagemap, &u.process} {
		if *fd >= 0 {
			errs = append(errs, unix.Close(*fd))
		}
		*fd = -1
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close userfaultfd: %w", err)
	}
	return nil
}
