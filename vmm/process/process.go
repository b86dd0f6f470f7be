// Package process watches, kills and inspects one process of this host, which need not be
// our child.
//
// It refers to the process by a pidfd (pidfd_open(2)). The kernel may reuse the PID of a
// process that has ended, but a pidfd never refers to the new process.
package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/yama"
)

// Process is a process that is being watched until it ends.
//
// Concurrency: all methods may be called from any goroutine.
type Process struct {
	pid    int           // immutable
	pidfd  *os.File      // non-blocking, so that the runtime's poller can wait for it
	exited chan struct{} // closed by wait when the process has ended
	watch  sync.WaitGroup

	mu     sync.Mutex
	reason string // guarded by mu; how the process ended, empty while it lives
}

// ID identifies a process uniquely, even if its PID is reused.
type ID struct {
	PID     int
	Started uint64 // clock ticks since the host was booted
	BootID  string // of the host
}

// Identify returns the identity of the process that has this PID now.
func Identify(pid int) (ID, error) {
	stat, err := readStat(pid)
	if err != nil {
		return ID{}, lookFailed(pid, err)
	}
	boot, err := bootID()
	if err != nil {
		return ID{}, err
	}
	return ID{PID: pid, Started: stat.started, BootID: boot}, nil
}

// lookFailed adds vmm.ErrGone to an error of /proc or pidfd_open(2) if that says that no process has the PID. EINVAL
// means that a thread has it, or that it is none. Other errors, such as EMFILE, say nothing about the process.
func lookFailed(pid int, err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("process %d: %w: %w", pid, vmm.ErrGone, err)
	}
	return fmt.Errorf("process %d: %w", pid, err)
}

// Open begins to watch the process. The error wraps vmm.ErrGone if the process has ended.
func (id ID) Open() (*Process, error) {
	boot, err := bootID()
	if err != nil {
		return nil, err
	}
	if id.BootID != boot {
		return nil, fmt.Errorf("process %d ran before the last reboot of the host: %w", id.PID, vmm.ErrGone)
	}
	pidfd, err := unix.PidfdOpen(id.PID, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, lookFailed(id.PID, err)
	}
	// Compare start times only now that the pidfd is open: a match then proves that the pidfd
	// refers to the recorded process.
	now, err := readStat(id.PID)
	if err == nil && (now.started != id.Started || now.zombie) {
		err = fmt.Errorf("%w: it has ended, or another process has its PID", vmm.ErrGone)
	}
	if err != nil {
		unix.Close(pidfd)
		return nil, lookFailed(id.PID, err)
	}
	return watch(id.PID, pidfd)
}

// Start runs path with exactly the given files as descriptors 0, 1, 2 and so on. attr should
// request a new session, so that the process outlives us and our terminal.
//
// os/exec cannot do this, because it switches the files to blocking mode. The mode belongs to
// the open file and not to the descriptor, so the caller's files would block as well.
func Start(path string, args []string, files []*os.File, attr *syscall.SysProcAttr) (*Process, error) {
	fds := make([]uintptr, 0, len(files))
	defer func() {
		for _, fd := range fds {
			unix.Close(int(fd))
		}
	}()
	for _, f := range files {
		fd, err := descriptor.Copy(f)
		if err != nil {
			return nil, fmt.Errorf("duplicate %s: %w", f.Name(), err)
		}
		fds = append(fds, uintptr(fd))
	}
	pidfd := -1
	attr.PidFD = &pidfd
	pid, err := syscall.ForkExec(path, append([]string{path}, args...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: fds,
		Sys:   attr,
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", path, err)
	}
	p, err := watch(pid, pidfd)
	if err != nil { // never leave it unwatched; it is our unreaped child, so its PID cannot have been reused
		syscall.Kill(pid, syscall.SIGKILL)
		syscall.Wait4(pid, nil, 0, nil)
		return nil, err
	}
	return p, nil
}

// watch takes ownership of pidfd and begins to watch the process.
func watch(pid, pidfd int) (*Process, error) {
	if pidfd < 0 {
		return nil, fmt.Errorf("process %d: the kernel returned no pidfd: %w", pid, unix.ENOSYS)
	}
	if err := unix.SetNonblock(pidfd, true); err != nil {
		unix.Close(pidfd)
		return nil, fmt.Errorf("process %d: %w", pid, err)
	}
	p := &Process{
		pid:    pid,
		pidfd:  os.NewFile(uintptr(pidfd), fmt.Sprintf("pidfd of %d", pid)),
		exited: make(chan struct{}),
	}
	raw, err := p.pidfd.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, p.pidfd.Close())
	}
	p.watch.Go(func() { p.wait(raw) })
	return p, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.pid }

// Exited returns a channel that is closed when the process has ended.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// wait returns when the process has ended or the pidfd was closed.
func (p *Process) wait(raw syscall.RawConn) {
	err := raw.Read(func(fd uintptr) bool {
		ended, _ := descriptor.Readable(int(fd), 0)
		return ended
	})
	if err != nil {
		return // Release has closed the pidfd
	}
	reason := p.reap()
	p.mu.Lock()
	p.reason = reason
	p.mu.Unlock()
	close(p.exited)
}

// reap collects the exit status if the process is our child. Otherwise its parent
// does that, and we do not learn the status.
func (p *Process) reap() string {
	var ws syscall.WaitStatus
	for {
		pid, err := syscall.Wait4(p.pid, &ws, syscall.WNOHANG, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
			continue
		case err != nil || pid != p.pid:
			return "exit status unknown"
		case ws.Signaled():
			return "killed by " + unix.SignalName(ws.Signal())
		default:
			return "exit status " + strconv.Itoa(ws.ExitStatus())
		}
	}
}

// HasExited reports whether the process has ended, and how.
func (p *Process) HasExited() (reason string, ended bool) {
	select {
	case <-p.exited:
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.reason, true
	default:
		return "", false
	}
}

// Signal sends a signal to the process. It is no error if the process has ended.
func (p *Process) Signal(sig unix.Signal) error {
	err := descriptor.With(p.pidfd, func(fd int) error { return unix.PidfdSendSignal(fd, sig, nil, 0) })
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("send %s to process %d: %w", unix.SignalName(sig), p.pid, err)
	}
	return nil
}

// Kill sends SIGKILL to the process and returns when it has ended.
func (p *Process) Kill(ctx context.Context) error {
	if _, ended := p.HasExited(); ended {
		return nil
	}
	if err := p.Signal(unix.SIGKILL); err != nil {
		return err
	}
	select {
	case <-p.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of process %d: %w", p.pid, context.Cause(ctx))
	}
}

// TakeFile duplicates descriptor fd of the process into this one.
func (p *Process) TakeFile(fd int, name string) (*os.File, error) {
	taken := -1
	if err := descriptor.With(p.pidfd, func(pidfd int) (err error) {
		taken, err = unix.PidfdGetfd(pidfd, fd, 0)
		return yama.Explain(os.NewSyscallError("pidfd_getfd", err))
	}); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(taken), name), nil
}

// Release stops watching. The process keeps running.
func (p *Process) Release() error {
	err := p.pidfd.Close()
	p.watch.Wait()
	if errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// processStat distinguishes a process from a later one with the same PID.
type processStat struct {
	started uint64 // clock ticks since boot
	zombie  bool
}

func readStat(pid int) (processStat, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return processStat{}, err
	}
	return parseStat(string(b))
}

// parseStat parses /proc/PID/stat (proc_pid_stat(5)): field 3 is the state,
// field 22 the start time. Field 2, the name in parentheses, may itself contain
// blanks and parentheses, so we count from the last closing one.
func parseStat(line string) (processStat, error) {
	end := strings.LastIndexByte(line, ')')
	if end < 0 {
		return processStat{}, fmt.Errorf("parse process state %.40q: it has no name", line)
	}
	fields := strings.Fields(line[end+1:])
	if len(fields) < 20 {
		return processStat{}, fmt.Errorf("parse process state: %d fields, want at least 22", len(fields)+2)
	}
	started, err := strconv.ParseUint(fields[19], 10, 64)
	if err != nil {
		return processStat{}, fmt.Errorf("parse process start time: %w", err)
	}
	return processStat{started: started, zombie: fields[0] == "Z" || fields[0] == "X"}, nil
}

// Credential returns the effective user and group of a process.
//
// Source: the second numbers of Uid and Gid in /proc/PID/status (proc_pid_status(5)). The owner
// of /proc/PID is no substitute: it is root for a process that has made itself undumpable.
func Credential(pid int) (*syscall.Credential, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return nil, err
	}
	var c syscall.Credential
	found := 0
	for line := range strings.Lines(string(status)) {
		var real uint32
		if n, _ := fmt.Sscanf(line, "Uid: %d %d", &real, &c.Uid); n == 2 {
			found++
		}
		if n, _ := fmt.Sscanf(line, "Gid: %d %d", &real, &c.Gid); n == 2 {
			found++
		}
	}
	if found != 2 {
		return nil, fmt.Errorf("process %d: no Uid and Gid in /proc/%[1]d/status", pid)
	}
	return &c, nil
}

// bootID returns an ID that changes each time the host boots.
func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(string(b)), nil
}
