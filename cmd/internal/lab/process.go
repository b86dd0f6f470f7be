package lab

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/vmm/descriptor"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// stopBudget limits how long a daemon may take to stop. An agent also ends its guests in
// this time.
const stopBudget = 25 * time.Second

// daemon is a daemon that the lab has started.
type daemon struct {
	name string
	log  string // path of its output
	cmd  *exec.Cmd
	done chan struct{} // closed when it has ended
	err  error         // why it ended; set before done is closed
}

// start runs cmd in the network namespace ns, or in the current one if ns
// is nil. It appends the output of the daemon to logPath, and writes its process ID to pidFile.
func start(name string, ns *netns.NsHandle, cmd *exec.Cmd, logPath, pidFile string) (*daemon, error) {
	log, err := os.OpenFile(logPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log of %s: %w", name, err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	// Start a new session, so that Ctrl-C on the terminal reaches only the lab, which then
	// stops the daemons in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if ns == nil {
		err = cmd.Start()
	} else {
		err = startIn(*ns, cmd)
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &daemon{name: name, log: logPath, cmd: cmd, done: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	if err := os.WriteFile(pidFile, []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o644); err != nil {
		return nil, errors.Join(fmt.Errorf("write process ID of %s: %w", name, err), p.stop())
	}
	return p, nil
}

// killed reports whether a signal ended the daemon, as opposed to a regular exit. done must be
// closed.
func (p *daemon) killed() bool {
	status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	return ok && status.Signaled()
}

// stop asks the daemon to end, an agent together with its guests. It kills the daemon if that takes
// longer than stopBudget.
func (p *daemon) stop() error {
	if err := p.cmd.Process.Signal(unix.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", p.name, err)
	}
	select {
	case <-p.done:
		return nil
	case <-time.After(stopBudget):
		_ = p.cmd.Process.Kill()
		<-p.done
		return fmt.Errorf("%s did not end within %s and was killed", p.name, stopBudget)
	}
}

// endEarlier ends a daemon that an earlier lab in this directory left behind because the lab
// itself was killed. config is part of the daemon's command line. It distinguishes the daemon
// from an unrelated process that has got the same process ID.
func endEarlier(pidFile, config string) error {
	b, err := os.ReadFile(pidFile)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look for an earlier lab: %w", err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || pid <= 1 {
		return os.Remove(pidFile)
	}
	pidfd, err := interrupt(pid, config)
	if errors.Is(err, errNotOurs) {
		return os.Remove(pidFile)
	}
	if err != nil {
		return fmt.Errorf("end process %d of an earlier lab: %w", pid, err)
	}
	defer unix.Close(pidfd)
	ended, err := descriptor.Readable(pidfd, stopBudget)
	if err != nil {
		return fmt.Errorf("wait for process %d of an earlier lab: %w", pid, err)
	}
	if !ended {
		return fmt.Errorf("process %d of an earlier lab has not ended within %s; kill it", pid, stopBudget)
	}
	return os.Remove(pidFile)
}

var errNotOurs = errors.New("no process of the lab has that ID on this machine")

// interrupt sends SIGINT to a process that has word in its command line. It returns a pidfd, which the caller closes.
func interrupt(pid int, word string) (pidfd int, err error) {
	pidfd, err = unix.PidfdOpen(pid, 0)
	// After a reboot, the ID may also be that of a thread, for which the error depends on the version of Linux.
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return -1, errNotOurs
	}
	if err != nil {
		return -1, err
	}
	if cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); !strings.Contains(string(cmdline), word) {
		err = errNotOurs
	} else if err = unix.PidfdSendSignal(pidfd, unix.SIGINT, nil, 0); err == nil || errors.Is(err, unix.ESRCH) {
		return pidfd, nil
	}
	return -1, errors.Join(err, unix.Close(pidfd))
}

// Terminate tells the process of the lab in dir to end, and does not wait. It spares any other process with that ID.
func Terminate(pid int, dir string) error {
	pidfd, err := interrupt(pid, dir)
	if err != nil {
		return fmt.Errorf("signal process %d: %w", pid, err)
	}
	return unix.Close(pidfd)
}

// LastLine returns the end of a log, where a daemon says why it has failed. It is empty if there is nothing to read.
func LastLine(log string) string {
	f, err := os.Open(log)
	if err != nil {
		return ""
	}
	defer f.Close()
	const most = 4096
	_, _ = f.Seek(-most, io.SeekEnd) // fails if the file is shorter
	end, _ := io.ReadAll(io.LimitReader(f, most))
	text := strings.TrimSpace(string(end))
	return text[strings.LastIndex(text, "\n")+1:]
}
