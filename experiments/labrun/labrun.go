// Package labrun runs a fermata lab as an operator would: it starts the binary, runs
// commands and reads the guests' consoles. It can also kill processes of the lab, and
// checks that the lab leaves nothing behind.
package labrun

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/moby/sys/mountinfo"

	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	startBudget   = 60 * time.Second // limit until the coordinator answers and all nodes are alive
	endBudget     = 60 * time.Second
	commandBudget = 10 * time.Minute // limit for one command

	// pollFirst and pollMost bound the pauses between two looks at a condition. Each look may start
	// a process.
	pollFirst = 50 * time.Millisecond
	pollMost  = 200 * time.Millisecond
)

// Setpriv is the program setpriv(1) of util-linux.
const Setpriv = "setpriv"

// Tied returns the Prefix of a lab that ends with this process, even if this process is
// killed.
func Tied() []string { return []string{Setpriv, "--pdeathsig", "INT", "--"} }

// Lab is one lab with its processes. Several goroutines may call Command at the same time; the
// other methods must not be called concurrently.
type Lab struct {
	Fermata string   // absolute path of the binary
	Dir     string   // absolute path of the lab's directory; must exist
	Nodes   int      // number of nodes
	Args    []string // additional arguments of `fermata lab`
	Prefix  []string // optional command that gets the lab's command line as arguments and executes it
	Env     []string // further variables for operator commands, as NAME=VALUE
	WorkDir string   // of operator commands; empty: that of this process

	KernelNetwork bool // the nodes offer the transport kernel

	cmd  *exec.Cmd
	done chan error // gets the result of the lab's process; has room for one value
}

func (l *Lab) log() string { return filepath.Join(l.Dir, "lab.log") }

// Start runs `fermata lab` and waits until all nodes are alive.
func (l *Lab) Start(ctx context.Context) error {
	log, err := os.OpenFile(l.log(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	defer log.Close()
	line := slices.Concat(l.Prefix, []string{l.Fermata, "lab", "--dir", l.Dir, "--nodes", strconv.Itoa(l.Nodes)}, l.Args)
	if l.KernelNetwork {
		line = append(line, "--kernel-network")
	}
	l.cmd = exec.Command(line[0], line[1:]...)
	l.cmd.Stdout, l.cmd.Stderr = log, log
	l.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := l.cmd.Start(); err != nil {
		return fmt.Errorf("start lab: %w", err)
	}
	l.done = make(chan error, 1)
	go func(cmd *exec.Cmd, done chan<- error) { done <- cmd.Wait() }(l.cmd, l.done)
	return Poll(ctx, startBudget, "the lab to be ready", func() (bool, error) {
		select {
		case err := <-l.done:
			l.cmd = nil
			return false, fmt.Errorf("lab ended: %w\n%s", err, Tail(l.log()))
		default:
		}
		var nodes struct {
			Nodes []struct {
				Alive bool `json:"alive"`
			} `json:"nodes"`
		}
		if err := l.Command(ctx, io.Discard, &nodes, "node", "list", "-o", "json"); err != nil {
			return false, nil // not yet
		}
		live := 0
		for _, n := range nodes.Nodes {
			if n.Alive {
				live++
			}
		}
		return live >= l.Nodes, nil
	})
}

// Failed is the error of a command with an exit status other than 0.
type Failed struct {
	Args   []string
	Status int
	Line   string // last line of standard error
	Said   string // all of standard error
}

func (f *Failed) Error() string {
	return fmt.Sprintf("fermata %s: exit status %d: %s", strings.Join(f.Args, " "), f.Status, f.Line)
}

// Command runs an operator command and copies its standard error to progress. If into is not
// nil, Command decodes the command's output, which must be JSON, into it. Otherwise, it copies
// the output to progress as well. The error is a *Failed if the command ran and failed.
func (l *Lab) Command(ctx context.Context, progress io.Writer, into any, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandBudget)
	defer cancel()
	return l.command(ctx, progress, into, args...)
}

// command is Command without a time limit.
func (l *Lab) command(ctx context.Context, progress io.Writer, into any, args ...string) error {
	cmd := exec.CommandContext(ctx, l.Fermata, append([]string{"--lab", l.Dir}, args...)...)
	cmd.Dir, cmd.Env = l.WorkDir, append(os.Environ(), l.Env...)
	// Interrupt the command as Ctrl-C does, which leaves guests running.
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 20 * time.Second
	var out, complaints bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = io.MultiWriter(&complaints, progress)
	if into == nil {
		cmd.Stdout = progress
	}
	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return &Failed{Args: args, Status: exit.ExitCode(), Line: lastLine(complaints.String()), Said: complaints.String()}
	}
	if err != nil {
		return fmt.Errorf("fermata %s: %w", strings.Join(args, " "), err)
	}
	if into == nil {
		return nil
	}
	if err := json.Unmarshal(out.Bytes(), into); err != nil {
		return fmt.Errorf("fermata %s: decode its output: %w", strings.Join(args, " "), err)
	}
	return nil
}

// DeleteCheckpoints deletes all checkpoints of a cluster and their data.
func (l *Lab) DeleteCheckpoints(ctx context.Context, clusterName string) error {
	var list struct {
		Checkpoints []struct {
			ID string `json:"id"`
		} `json:"checkpoints"`
	}
	if err := l.Command(ctx, io.Discard, &list, "checkpoints", "list", clusterName, "-o", "json"); err != nil {
		return err
	}
	for _, c := range list.Checkpoints {
		if err := l.Command(ctx, io.Discard, nil, "checkpoints", "delete", c.ID); err != nil {
			return err
		}
	}
	return nil
}

// Processes returns the process IDs of the lab, its daemons, their data planes and the guests of
// the cluster.
func (l *Lab) Processes(ctx context.Context, clusterName string) ([]int, error) {
	var pids []int
	if l.cmd != nil {
		pids = append(pids, l.cmd.Process.Pid)
	}
	files, err := filepath.Glob(filepath.Join(l.Dir, "nodes", "*", "agent.pid"))
	if err != nil {
		return nil, err
	}
	// etcd is embedded in the coordinator's process.
	for _, f := range append(files, filepath.Join(l.Dir, "coordinator", "coordinator.pid")) {
		pid, err := readPID("daemon", f)
		if err != nil {
			return nil, err
		}
		pids = append(pids, pid)
	}
	planes, err := l.dataPlanes()
	if err != nil {
		return nil, err
	}
	pids = append(pids, planes...)
	var cluster struct {
		Guests []struct {
			PID int `json:"pid"`
		} `json:"guests"`
	}
	if err := l.Command(ctx, io.Discard, &cluster, "cluster", "show", clusterName, "-o", "json"); err != nil {
		return nil, err
	}
	for _, g := range cluster.Guests {
		if g.PID > 0 {
			pids = append(pids, g.PID)
		}
	}
	return pids, nil
}

// dataPlanes returns the process IDs of the nodes' data planes.
func (l *Lab) dataPlanes() (pids []int, err error) {
	processes, err := Using(l.Dir)
	for _, p := range processes {
		if strings.Contains(p.Command, " data-plane ") {
			pids = append(pids, p.PID)
		}
	}
	return pids, err
}

// KillAll kills all processes of the lab and the guests of the cluster at once with SIGKILL,
// and returns their number.
func (l *Lab) KillAll(ctx context.Context, clusterName string) (int, error) {
	pids, err := l.Processes(ctx, clusterName)
	if err != nil {
		return 0, err
	}
	var errs []error
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			errs = append(errs, fmt.Errorf("kill process %d: %w", pid, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return 0, err
	}
	<-l.done
	l.cmd = nil
	err = Poll(ctx, endBudget, "the killed processes to be gone", func() (bool, error) {
		for _, pid := range pids {
			if alive(pid) {
				return false, nil
			}
		}
		return true, nil
	})
	return len(pids), err
}

// End stops the lab as an operator would, and waits for its end.
func (l *Lab) End() error {
	if l.cmd == nil {
		return nil
	}
	if err := l.cmd.Process.Signal(os.Interrupt); err != nil {
		return fmt.Errorf("stop lab: %w", err)
	}
	select {
	case err := <-l.done:
		l.cmd = nil
		if err != nil {
			return fmt.Errorf("the lab failed when it was stopped: %w\n%s", err, Tail(l.log()))
		}
		return nil
	case <-time.After(endBudget):
		err := fmt.Errorf("the lab did not end within %s and was killed\n%s", endBudget, Tail(l.log()))
		return errors.Join(err, l.kill())
	}
}

// kill kills the lab and everything that would outlive it: its daemons and guests. It waits
// until all of them are gone, so that the caller can remove the directory.
func (l *Lab) kill() error {
	_ = l.cmd.Process.Kill() // fails only if it has ended
	<-l.done
	l.cmd = nil
	return Poll(context.Background(), endBudget, "the killed processes to be gone", func() (bool, error) {
		processes, err := Using(l.Dir)
		if err != nil {
			return false, err
		}
		gone := true
		for _, p := range processes {
			if p.Name() == filepath.Base(l.Fermata) || p.Name() == result.QEMU || p.Name() == "etcd" {
				gone = false
				_ = syscall.Kill(p.PID, syscall.SIGKILL) // the next look shows whether it has ended
			}
		}
		return gone, nil
	})
}

// CheckNothingLeft stops the lab, and returns an error if a process, a mount or memory of it is
// left.
func (l *Lab) CheckNothingLeft() error {
	if err := l.End(); err != nil {
		return err
	}
	var left []string
	processes, err := Using(l.Dir)
	if err != nil {
		return err
	}
	for _, p := range processes {
		left = append(left, p.String())
	}
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return fmt.Errorf("look for mounts: %w", err)
	}
	for _, m := range mounts {
		if strings.Contains(m.Source+" "+m.Mountpoint+" "+m.VFSOptions, l.Dir) {
			left = append(left, "the mount "+m.Mountpoint)
		}
	}
	if _, err := os.Stat(l.MemoryDir()); !errors.Is(err, os.ErrNotExist) {
		left = append(left, l.MemoryDir())
	}
	if len(left) > 0 {
		return fmt.Errorf("the lab left behind: %s", strings.Join(left, ", "))
	}
	return nil
}

// MemoryDir returns the directory with the guest memory of all nodes, as cmd/internal/lab computes it.
func (l *Lab) MemoryDir() string {
	sum := sha256.Sum256([]byte(l.Dir))
	return "/dev/shm/fermata-lab-" + hex.EncodeToString(sum[:6])
}

// alive reports whether a process exists and is not a zombie.
func alive(pid int) bool {
	state := ProcessState(pid)
	return state != 0 && state != 'Z'
}

// Poll calls done repeatedly until it returns true or an error, or until budget has passed. what
// describes the condition in the error.
func Poll(ctx context.Context, budget time.Duration, what string, done func() (bool, error)) error {
	return poll(ctx, pollMost, budget, what, done)
}

func poll(ctx context.Context, most, budget time.Duration, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, budget, fmt.Errorf("waited %s for %s", budget, what))
	defer cancel()
	return wait.Backoff(ctx, pollFirst, most, done)
}

// tailBytes limits how much of a log becomes part of an error.
const tailBytes = 6 << 10

// Logs returns the ends of the daemons' logs, each after its path. Call it before Scratch.End,
// which removes the logs.
func (l *Lab) Logs() string {
	var b strings.Builder
	files, _ := filepath.Glob(filepath.Join(l.Dir, "nodes", "*", "agent.log"))
	coordinators, _ := filepath.Glob(filepath.Join(l.Dir, "coordinator*", "coordinator.log"))
	for _, f := range slices.Concat(files, coordinators, []string{l.log()}) {
		fmt.Fprintf(&b, "%s:\n%s\n", f, Tail(f))
	}
	return b.String()
}

// Tail returns the end of a log, or why it cannot be read.
func Tail(path string) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(b[max(0, len(b)-tailBytes):])
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndex(s, "\n")+1:]
}
