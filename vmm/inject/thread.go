package inject

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Thread is a stopped thread of another process.
//
// Concurrency: only the function that With calls may use it, on the same goroutine.
type Thread struct {
	pid, tid int
	code     code
	saved    unix.PtraceRegs // registers at the moment when we stopped the thread
	frame    uint64          // address of the signal frame that restores saved; 0 if there is none
	signals  []unix.Signal   // signals that arrived meanwhile, to be sent again after the release
	gone     bool            // the thread has ended
	attached bool            // we have neither detached from it nor reaped it
}

// maxArgs is the maximum number of arguments of a system call (syscall(2)).
const maxArgs = 6

var errNotStopped = errors.New("thread does not stop")

// seize attaches to the thread, stops it and writes its signal frame.
//
// On error, it detaches again.
func (t *Thread) seize() error {
	switch err := unix.PtraceSeize(t.tid); {
	case errors.Is(err, unix.ESRCH):
		return unix.ESRCH
	case errors.Is(err, unix.EPERM):
		return forbidden(t.pid)
	case err != nil:
		return fmt.Errorf("PTRACE_SEIZE: %w", err)
	}
	t.attached = true
	err := t.interrupt()
	if err == nil {
		err = t.regs(&t.saved)
	}
	if err == nil && t.saved.Cs != userCS64 {
		err = fmt.Errorf("%w: it runs in 32-bit mode", ErrUnsupported)
	}
	if err == nil {
		err = t.request("PTRACE_SETOPTIONS", unix.PtraceSetOptions(t.tid, unix.PTRACE_O_TRACESYSGOOD))
	}
	if err == nil {
		err = t.writeFrame()
	}
	if err != nil {
		return errors.Join(err, t.detach())
	}
	return nil
}

// userCS64 is the code segment of 64-bit programs on x86-64 (__USER_CS in
// arch/x86/include/asm/segment.h).
const userCS64 = 0x33

// interrupt stops the thread and waits until it has stopped.
func (t *Thread) interrupt() error {
	if err := unix.PtraceInterrupt(t.tid); err != nil {
		return fmt.Errorf("PTRACE_INTERRUPT: %w", err)
	}
	deadline := time.Now().Add(stopBudget)
	for {
		ws, err := t.wait(deadline)
		if err != nil {
			return err
		}
		if isEventStop(ws) {
			return nil // the stop that we have requested, or the group stop of a stopped process
		}
		// The thread stopped to receive a signal. Deliver it, and wait for the stop that we
		// have requested.
		if err := t.request("PTRACE_CONT", unix.PtraceCont(t.tid, int(ws.StopSignal()))); err != nil {
			return err
		}
	}
}

// isEventStop reports whether PTRACE_INTERRUPT or a group stop has stopped the thread,
// rather than a signal delivery (ptrace(2), "PTRACE_EVENT stops").
func isEventStop(ws unix.WaitStatus) bool { return uint32(ws)>>16 == unix.PTRACE_EVENT_STOP }

// isSyscallStop reports whether the thread is at the beginning or the end of a system call
// (PTRACE_O_TRACESYSGOOD).
func isSyscallStop(ws unix.WaitStatus) bool { return ws.StopSignal() == unix.SIGTRAP|0x80 }

// wait waits for the next stop of the thread.
func (t *Thread) wait(deadline time.Time) (unix.WaitStatus, error) {
	for nap := 5 * time.Microsecond; ; nap = min(2*nap, time.Millisecond) {
		var ws unix.WaitStatus
		tid, err := unix.Wait4(t.tid, &ws, unix.WALL|unix.WNOHANG, nil)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.ECHILD):
			t.gone, t.attached = true, false
			return 0, unix.ESRCH
		case err != nil:
			return 0, fmt.Errorf("wait4: %w", err)
		case tid == t.tid && ws.Stopped():
			return ws, nil
		case tid == t.tid:
			t.gone, t.attached = true, false // it has ended; if it was the main thread, this wait has reaped the process
			return 0, unix.ESRCH
		case time.Now().After(deadline):
			return 0, errNotStopped
		}
		time.Sleep(nap) // polls, because wait4 has no time-out
	}
}

// Syscall makes the thread execute system call nr and returns its result. If the call
// itself fails, the error is a unix.Errno.
//
// Pointers in args are addresses in the other process.
func (t *Thread) Syscall(nr uintptr, args ...uintptr) (uintptr, error) {
	if len(args) > maxArgs {
		return 0, fmt.Errorf("system call %d with %d arguments, at most %d are possible", nr, len(args), maxArgs)
	}
	r := t.saved
	r.Rip, r.Rax = t.code.call, uint64(nr)
	if t.frame != 0 {
		r.Rsp = t.frame
	}
	// -1 means that the thread is not in a system call, which keeps the kernel from restarting one.
	r.Orig_rax = ^uint64(0)
	for i, a := range args {
		// Argument registers of system calls on x86-64 (syscall(2)).
		*[maxArgs]*uint64{&r.Rdi, &r.Rsi, &r.Rdx, &r.R10, &r.R8, &r.R9}[i] = uint64(a)
	}
	result, err := t.run(&r)
	if err != nil {
		return 0, fmt.Errorf("system call %d: %w", nr, err)
	}
	const maxErrno = 4095 // MAX_ERRNO of linux/err.h
	if n := int64(result); n < 0 && n >= -maxErrno {
		return 0, unix.Errno(-n)
	}
	return uintptr(result), nil
}

// callBudget limits the duration of one call. Only inject calls that do not block.
const callBudget = 10 * time.Second

// run resumes the thread with registers r, which make it execute a system call. It stops
// the thread after the call and restores its own registers.
//
// It never uses single steps. If we died during one, the kernel would detach from the
// thread but leave the trap flag set, and the trap would kill the process
// (__ptrace_unlink in kernel/ptrace.c). Stops at system calls have no such effect.
func (t *Thread) run(r *unix.PtraceRegs) (result uint64, err error) {
	deadline := time.Now().Add(callBudget)
	if err := t.setRegs(r); err != nil {
		return 0, err
	}
	for range 2 { // the beginning and the end of the call
		if err := t.next(unix.PtraceSyscall, deadline, isSyscallStop); err != nil {
			return 0, err
		}
	}
	var after unix.PtraceRegs
	if err := t.regs(&after); err != nil {
		return 0, err
	}
	// If seize has interrupted a call, the kernel restarts that call only when the thread
	// leaves an event stop (arch_do_signal_or_restart in arch/x86/kernel/signal.c).
	if err := t.request("PTRACE_INTERRUPT", unix.PtraceInterrupt(t.tid)); err != nil {
		return 0, err
	}
	if err := t.next(unix.PtraceCont, deadline, isEventStop); err != nil {
		return 0, err
	}
	return after.Rax, t.setRegs(&t.saved)
}

// next resumes the thread until a stop for which is returns true. It keeps signals that
// arrive meanwhile for release.
func (t *Thread) next(resume func(pid, signal int) error, deadline time.Time, is func(unix.WaitStatus) bool) error {
	for {
		if err := t.request("resume thread", resume(t.tid, 0)); err != nil {
			return err
		}
		reached("resumed")
		ws, err := t.wait(deadline)
		switch {
		case err != nil:
			return t.ended(err)
		case is(ws):
			return nil
		case isEventStop(ws), isSyscallStop(ws):
			// A stop signal has reached the process. Ignore it here: the process will be
			// stopped once we have detached.
		default:
			t.signals = append(t.signals, ws.StopSignal())
		}
	}
}

// reached is a hook for tests. It is called at the points where our death would be most
// harmful.
var reached = func(where string) {}

func (t *Thread) setRegs(r *unix.PtraceRegs) error {
	err := t.request("PTRACE_SETREGS", unix.PtraceSetRegs(t.tid, r))
	reached("set")
	return err
}

func (t *Thread) regs(r *unix.PtraceRegs) error {
	return t.request("PTRACE_GETREGS", unix.PtraceGetRegs(t.tid, r))
}

// request adds the name of a ptrace request to its error.
func (t *Thread) request(name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", name, t.ended(err))
}

// ended translates ESRCH, which means that the thread has ended, into ErrGone.
func (t *Thread) ended(err error) error {
	if errors.Is(err, unix.ESRCH) {
		t.gone = true
		return ErrGone
	}
	return err
}

// release detaches from the thread, so that it continues. It then sends the signals that
// arrived meanwhile to the thread again.
func (t *Thread) release() error {
	if t.gone {
		return nil
	}
	err := t.detach()
	for _, s := range t.signals {
		if killErr := unix.Tgkill(t.pid, t.tid, s); killErr != nil && !errors.Is(killErr, unix.ESRCH) {
			err = errors.Join(err, fmt.Errorf("deliver signal %s: %w", s, killErr))
		}
	}
	return err
}

func (t *Thread) detach() error {
	if t.gone {
		return nil
	}
	err := unix.PtraceDetach(t.tid)
	if errors.Is(err, unix.ESRCH) {
		// The thread is not stopped, so we cannot detach from it. The kernel detaches when
		// this operating system thread ends.
		return nil
	}
	if err != nil {
		return fmt.Errorf("PTRACE_DETACH: %w", err)
	}
	t.attached = false
	return nil
}
