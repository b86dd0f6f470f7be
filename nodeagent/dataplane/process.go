package dataplane

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/helperproc"
	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

const (
	// socketName is the name of the process's socket in the agent's state directory.
	socketName = "data-plane.sock"
	// listenerFD is the descriptor of the listener that the process inherits: the first of
	// exec.Cmd's ExtraFiles.
	listenerFD = 3
	// connectBudget bounds the time that Connect takes to end one process and start another.
	connectBudget = 30 * time.Second
	// endBudget bounds the wait for the end of a process, which first closes all its
	// connections.
	endBudget = 10 * time.Second
)

// Config configures a Client.
type Config struct {
	Dir      string   // required; the agent's state directory, which no other agent may use
	Command  []string // required; command that calls Main with its last argument, the socket's path
	Settings Settings
	Log      *os.File     // standard output and error of the process
	Logger   hclog.Logger // the agent's logger
}

// Command returns the command that runs this binary as a data plane.
func Command() ([]string, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find own binary: %w", err)
	}
	return []string{exe, "data-plane"}, nil
}

// NewClient returns a client that is not connected yet.
func NewClient(cfg Config) *Client { return &Client{cfg: cfg, callBudget: callBudget} }

// Connect takes over the running data plane with all its state, or starts one. A data plane that
// runs another binary than Config.Command first hands over to that one. If the handover fails, or
// the data plane has other settings or still another version, Connect replaces it, and the frames
// in it are lost.
//
// Preconditions: no other agent uses the directory.
func (c *Client) Connect(ctx context.Context) error {
	c.Close()
	socket := filepath.Join(c.cfg.Dir, socketName)
	a, err := c.upgrade(ctx, socket)
	ctx, cancel := context.WithTimeoutCause(ctx, connectBudget, errLate)
	defer cancel()
	switch {
	case err == nil:
		c.cfg.Logger.Info("connected to the running data plane", "pid", a.pid, "incarnation", a.incarnation)
	case errors.Is(err, errOtherSettings), errors.Is(err, errOtherVersion), errors.Is(err, errHandoverFailed):
		c.cfg.Logger.Warn("replacing the data plane: frames in it are lost", "reason", err)
		if err := endProcess(ctx, socket); err != nil {
			return err
		}
		fallthrough
	case isGone(err):
		if a, err = c.start(ctx, socket); err != nil {
			return fmt.Errorf("start data plane: %w", explainLate(err, socket, "has not answered since it was started"))
		}
		c.otherBuild.Store(false)
		c.cfg.Logger.Info("data plane started", "pid", a.pid, "incarnation", a.incarnation)
	default:
		return fmt.Errorf("connect to data plane at %s: %w", socket, explainLate(err, socket, "does not answer"))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.present = a
	return nil
}

// isGone reports whether err means that no process serves the socket, or that the process is
// about to end.
func isGone(err error) bool {
	return slices.ContainsFunc([]error{syscall.ECONNREFUSED, fs.ErrNotExist, syscall.ECONNRESET, syscall.EPIPE, io.EOF},
		func(gone error) bool { return errors.Is(err, gone) })
}

// takeOver begins a session with the running process, within the budget of a call.
func (c *Client) takeOver(ctx context.Context, socket string) (*clientSession, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.callBudget, errLate)
	defer cancel()
	return begin(ctx, socket, c.cfg.Settings)
}

// start starts the process and begins a session. It creates the listener itself, so that the
// process can be reached at once.
func (c *Client) start(ctx context.Context, socket string) (*clientSession, error) {
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	l, err := qmp.Listen(socket) // the path may be long
	if err != nil {
		return nil, err
	}
	defer l.Close()
	f, err := l.File()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	cmd := helperproc.Command(c.cfg.Command[0], append(c.cfg.Command[1:], socket)...)
	cmd.ExtraFiles = []*os.File{f}
	cmd.Stdout, cmd.Stderr = c.cfg.Log, c.cfg.Log
	if err := helperproc.Start(cmd); err != nil {
		return nil, err
	}
	if err := writePID(socket, cmd.Process.Pid); err != nil {
		c.cfg.Logger.Warn("cannot record the PID of the data plane for later agents", "pid", cmd.Process.Pid, "error", err)
	}
	// If the agent kept the listener open, connections would not be refused after the
	// process has ended.
	_ = l.Close()
	_ = f.Close()
	return begin(helperproc.Reap(ctx, cmd), socket, c.cfg.Settings)
}

// End ends the process and waits until it has ended. The frames in it are lost.
func (c *Client) End(ctx context.Context) error {
	defer c.Close()
	return endProcess(ctx, filepath.Join(c.cfg.Dir, socketName))
}

// endProcess ends the process that serves a socket. It does nothing if there is none.
func endProcess(ctx context.Context, socket string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, endBudget, errLate)
	defer cancel()
	u, err := qmp.Connect(ctx, socket)
	if isGone(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("end data plane at %s: %w", socket, err)
	}
	con := newConn(u)
	defer con.close()
	answer, _, err := exchange(ctx, con, request{Op: opEnd}, nil)
	if isGone(err) { // the process was already ending
		return nil
	}
	if err != nil {
		return fmt.Errorf("end data plane at %s: %w", socket, explainLate(err, socket, "does not answer"))
	}
	return awaitEnd(ctx, socket, answer.PID)
}

// awaitEnd waits until the process that has served a socket has ended.
func awaitEnd(ctx context.Context, socket string, pid int) error {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("wait for the end of the data plane (process %d): %w", pid, err)
	}
	defer unix.Close(pidfd)
	p := process{pidfd: pidfd}
	if err := wait.Until(ctx, lookEvery/100, func() (bool, error) { return !p.runs(), nil }); err != nil {
		return fmt.Errorf("end data plane: %w", explainLate(err, socket, "does not end"))
	}
	return nil
}
