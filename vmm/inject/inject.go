// Package inject makes another process execute system calls. It stops one of the
// process's threads with ptrace(2), makes it execute an existing system call
// instruction, and then resumes it where it was.
//
// Fermata uses this to get a userfaultfd from an unmodified QEMU, because a
// userfaultfd acts on the memory of the process that created it.
//
// The process is disturbed for a few hundred microseconds. If the thread was in a
// system call, the kernel restarts that call as after any stop (signal(7),
// "Interruption of system calls by stop signals"). Signals that arrive meanwhile
// are delivered afterwards. A stopped process remains stopped. System calls do not
// change floating point and vector registers.
//
// The caller may die at any moment. The thread then resumes by itself, with the
// help of a signal frame that we have put on its stack; see frame_unsafe.go. It may
// still execute the injected call. Some processes get no signal frame, and can crash
// if the caller dies during the roughly 100 µs of a call: those without a C library,
// with a shadow stack, or with small stacks (Go).
package inject

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"fermata/internal/osthread"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"

	"fermata/vmm/yama"
	"golang.org/x/sys/unix"
)

// Errors of With, always wrapped.
var (
	// ErrGone: the process has ended.
	ErrGone = errors.New("process is gone")
	// ErrForbidden: ptrace(2) is not permitted; the error gives the reason.
	ErrForbidden = errors.New("tracing is not permitted")
	// ErrUnsupported: the process is not an ordinary 64-bit process.
	ErrUnsupported = errors.New("process is not supported")
	// ErrStuck: no thread could be stopped, because all of them hang in the kernel.
	ErrStuck = errors.New("no thread of the process can be stopped")
)

// stopBudget limits how long we wait for a thread to stop. A thread that waits for
// a disk in the kernel does not stop. We then try another one.
const stopBudget = 200 * time.Millisecond

// maxThreads is the maximum number of threads that we try.
const maxThreads = 16

// With stops one thread of process pid, calls f with it and resumes it. f should do
// nothing but inject system calls.
//
// On error, the process continues as before, or as after the caller's death if a call has not
// returned. With checks ctx only at the beginning.
// Stopping a thread then takes at most maxThreads times stopBudget.
func With(ctx context.Context, pid int, f func(*Thread) error) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	// All ptrace requests must come from the same tracing thread (ptrace(2)). Only the end of that thread detaches
	// from one that has not stopped, which would otherwise stop later, and for ever.
	ending := 0 // the tracing thread, if it ends
	err := osthread.Throwaway(func() error {
		left, err := with(pid, f)
		if left {
			ending = unix.Gettid()
		} else {
			runtime.UnlockOSThread()
		}
		return err
	})
	if ending != 0 {
		awaitEnd(ending)
	}
	if err != nil {
		return fmt.Errorf("inject a system call into process %d: %w", pid, err)
	}
	return nil
}

// awaitEnd waits up to stopBudget for one of our threads to end. Until then, the next call would find its tracees taken.
func awaitEnd(tid int) {
	ctx, cancel := context.WithTimeout(context.Background(), stopBudget)
	defer cancel()
	_ = wait.Until(ctx, 100*time.Microsecond, func() (bool, error) { return unix.Tgkill(os.Getpid(), tid, 0) != nil, nil })
}

// with implements With on a locked thread. left reports whether we are still attached
// to a thread, because it has not stopped, or was killed.
func with(pid int, f func(*Thread) error) (left bool, err error) {
	code, err := findCode(pid)
	if err != nil {
		return false, err
	}
	tids, err := threads(pid)
	if err != nil {
		return false, err
	}
	failure := ErrGone
	for _, tid := range tids[:min(len(tids), maxThreads)] {
		t := &Thread{pid: pid, tid: tid, code: code}
		switch err := t.seize(); {
		case errors.Is(err, errNotStopped):
			failure = ErrStuck // it hangs in the kernel
		case errors.Is(err, unix.ESRCH): // it has ended
		case err != nil:
			return left || t.attached, err
		default:
			err = errors.Join(f(t), t.release())
			return left || t.attached, err
		}
		left = left || t.attached
	}
	return left, failure
}

// threads lists the threads of a process, beginning with the main thread. In QEMU, that
// thread waits for events most of the time.
func threads(pid int) ([]int, error) {
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return nil, ErrGone
	}
	if err != nil {
		return nil, err
	}
	tids := []int{pid}
	for _, e := range entries {
		if tid, err := strconv.Atoi(e.Name()); err == nil && tid != pid && !isVhost(pid, tid) {
			tids = append(tids, tid)
		}
	}
	return tids, nil
}

// isVhost reports whether a thread is a worker of vhost, which is a thread of its owner since Linux 6.4, but never
// runs in user mode (kernel/vhost_task.c).
func isVhost(pid, tid int) bool {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/comm", pid, tid)) // empty if the thread has ended
	return strings.HasPrefix(string(name), "vhost-")
}

// forbidden returns the reason why the kernel does not let us trace a process. The kernel
// returns the same error for a process that is ending.
func forbidden(pid int) error {
	if ends(pid) {
		return ErrGone
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return ErrGone
	}
	for line := range strings.Lines(string(status)) {
		tracer, ok := strings.CutPrefix(line, "TracerPid:")
		if tracer = strings.TrimSpace(tracer); ok && tracer != "0" {
			return fmt.Errorf("%w: it is already traced by process %s; end that process (a debugger or strace)", ErrForbidden, tracer)
		}
	}
	if err := yama.Obstacle(); err != nil {
		return fmt.Errorf("%w: %w", ErrForbidden, err)
	}
	return fmt.Errorf("%w: run as root or with CAP_SYS_PTRACE", ErrForbidden)
}

// ends waits up to stopBudget for the process to end, and reports whether it has.
func ends(pid int) bool {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return errors.Is(err, unix.ESRCH)
	}
	defer unix.Close(fd)
	ended, err := descriptor.Readable(fd, stopBudget)
	return err == nil && ended
}
