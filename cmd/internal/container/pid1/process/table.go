// Package process starts programs from the first process of a guest, which also has to reap all orphans.
package process

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// The statuses of a program that could not be started, as in a shell.
const (
	NotExecutable = 126
	NotFound      = 127
)

// Table waits for all children of this process. Nothing else may, so os/exec cannot be used beside it.
//
// Concurrency: safe for use by several goroutines.
type Table struct {
	// mu is also held during a start, because that waits for a child whose execve has failed.
	mu      sync.Mutex
	running map[int]*Process // guarded by mu
}

// NewTable begins to reap children, until this process ends.
func NewTable() *Table {
	t := &Table{running: map[int]*Process{}}
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, unix.SIGCHLD)
	go func() {
		for range ended {
			t.Reap()
		}
	}()
	return t
}

// Reap collects the children that have ended, and reports whether others remain.
func (t *Table) Reap() (remain bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid <= 0 {
			return !errors.Is(err, unix.ECHILD)
		}
		if p := t.running[pid]; p != nil {
			delete(t.running, pid)
			p.status = status
			close(p.done)
		}
	}
}

// Terminal says how a program is related to the terminal at its standard output.
type Terminal int

// The values of Terminal.
const (
	NoTerminal  Terminal = iota
	OwnTerminal          // it leads the terminal's session
	// Foreground puts it in the foreground of our own session. The end of a session's leader would hang the terminal
	// up, which discards the output that is still on its way (disassociate_ctty in Linux).
	Foreground
)

// Command is a program to start. It always leads a process group.
type Command struct {
	Args     []string // a name without a slash is looked up in the PATH of As
	As       Identity
	Files    [3]*os.File // nil: /dev/null
	Terminal Terminal
	Cgroup   *os.File // its directory; nil: that of this process
}

// Starter is a Table, or something that starts programs through one.
type Starter interface {
	Start(Command) (*Process, error)
}

// Process is a program that has been started.
type Process struct {
	PID int

	kills  int // for lack of memory, before its start
	done   chan struct{}
	status unix.WaitStatus // valid once done is closed
}

// Start starts a program. The caller still has to close the files.
func (t *Table) Start(c Command) (*Process, error) {
	path, err := c.As.Find(c.Args[0])
	if err != nil {
		return nil, err
	}
	attributes := &syscall.ProcAttr{Dir: c.As.Dir, Env: c.As.Env, Sys: &syscall.SysProcAttr{
		Credential: &syscall.Credential{Uid: c.As.UID, Gid: c.As.GID, Groups: c.As.Groups},
		Setsid:     c.Terminal != Foreground, Setctty: c.Terminal == OwnTerminal, Foreground: c.Terminal == Foreground,
		Ctty: 1,
	}}
	if c.Cgroup != nil {
		attributes.Sys.UseCgroupFD, attributes.Sys.CgroupFD = true, int(c.Cgroup.Fd())
	}
	for _, f := range c.Files {
		if f == nil {
			if f, err = os.OpenFile(os.DevNull, os.O_RDWR, 0); err != nil {
				return nil, err
			}
			defer func() { _ = f.Close() }() // it has no content
		}
		attributes.Files = append(attributes.Files, f.Fd())
	}
	if c.Terminal == Foreground { // which takes our descriptor, and not the child's
		attributes.Sys.Ctty = int(attributes.Files[1])
	}
	p := &Process{kills: memoryKills(), done: make(chan struct{})}
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.As.Umask != nil { // the init's own files get their modes by chmod, or are private
		defer unix.Umask(unix.Umask(int(*c.As.Umask)))
	}
	if p.PID, err = syscall.ForkExec(path, c.Args, attributes); err != nil {
		return nil, Explain(c.Args[0], c.As.abs(path), err)
	}
	t.running[p.PID] = p
	return p, nil
}

// StatusOf returns the exit status for an error of Start.
func StatusOf(err error) int {
	if errors.Is(err, fs.ErrNotExist) {
		return NotFound
	}
	return NotExecutable
}

func (id Identity) abs(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(cmp.Or(id.Dir, "/"), path)
}

// Find looks a program up in PATH, unless its name has a slash.
func (id Identity) Find(name string) (string, error) {
	if strings.Contains(name, "/") {
		return name, nil
	}
	for _, dir := range filepath.SplitList(id.Getenv("PATH")) {
		if path := id.abs(filepath.Join(dir, name)); IsProgram(path) {
			return path, nil
		} else if _, err := os.Stat(path); errors.Is(err, unix.EIO) { // it may well be there
			return "", fmt.Errorf("run %s: %w", name, err)
		}
	}
	return "", fmt.Errorf("run %s: it is in no directory of PATH: %w", name, fs.ErrNotExist)
}

// CanStart reports whether Find leads to a file that the kernel runs, without the help of a shell.
func (id Identity) CanStart(name string) bool {
	path, err := id.Find(name)
	if err != nil || !IsProgram(id.abs(path)) {
		return false
	}
	f, err := os.Open(id.abs(path))
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // only read
	var magic [4]byte
	_, _ = f.Read(magic[:]) // zeros are neither
	return string(magic[:]) == "\x7fELF" || string(magic[:2]) == "#!"
}

// IsProgram reports whether path is a file that somebody may execute.
func IsProgram(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// Shell returns the first of some shells that the image has, or else ours.
func Shell(wanted ...string) string {
	for _, shell := range wanted {
		if IsProgram(shell) {
			return shell
		}
	}
	return plan.Tools + "/sh"
}

// Done is closed when the process has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Signal sends a signal to the process's group, unless the process has ended.
func (p *Process) Signal(s unix.Signal) error {
	select {
	case <-p.done:
		return os.ErrProcessDone
	default:
		return unix.Kill(-p.PID, s)
	}
}

// Wait waits for the end of the process.
func (p *Process) Wait() Ending {
	<-p.done
	e := Ending{Status: p.status.ExitStatus()}
	if p.status.Signaled() {
		e.Signal, e.Status = p.status.Signal(), signalled+int(p.status.Signal())
	}
	e.LackedMemory = e.Status != 0 && memoryKills() > p.kills
	return e
}
