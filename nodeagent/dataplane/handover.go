package dataplane

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/counters"
	"fermata/nodeagent/fabric"
	"fermata/vmm/descriptor"
	"fermata/vmm/qmp"
)

// In a handover, the data plane freezes its fabric, writes its state to a file in memory and
// executes the agent's binary. The successor inherits that file and all descriptors that the state
// names. It is the same process, so the two never run at the same time, and no state is resumed
// twice. The agent only asks for the handover, and may die at any time. The connections of links
// are closed, because the state of TLS cannot be exported and links survive a reset without loss.

// stateEnv is the environment variable that holds the descriptor of the state's file.
const stateEnv = "FERMATA_DATA_PLANE_STATE"

// bytesPerBudget is the memory of frames for which a handover gets the budget of one more call. It is
// low, because killing a successor that is only slow would lose these frames.
const bytesPerBudget = 64 << 20

var (
	// errSameBuild means that the process already runs the binary that the agent names.
	errSameBuild = errors.New("the data plane already runs this binary")
	// errHandoverFailed means that the process began a handover and has ended since.
	errHandoverFailed = errors.New("the handover has failed")
)

// upgrade is takeOver, but first asks the process to hand over to the agent's binary. If the process
// agrees and the successor does not serve the agent, upgrade kills it, because its guests may have
// no network.
func (c *Client) upgrade(ctx context.Context, socket string) (*clientSession, error) {
	c.otherBuild.Store(false)
	asking, cancel := context.WithTimeoutCause(ctx, c.callBudget, errLate)
	defer cancel()
	u, err := qmp.Connect(asking, socket)
	if err != nil {
		return nil, err
	}
	con := newConn(u)
	defer con.close()
	if err := con.checkPeer(); err != nil {
		return nil, err
	}
	r := request{Op: opHandOver, Version: stateVersion, Settings: c.cfg.Settings, Command: c.cfg.Command, Faults: true, Taps: true}
	answer, _, err := exchange(asking, con, r, nil)
	switch {
	case isGone(err): // perhaps only for a handover that an earlier agent has asked for
		return c.takeOver(ctx, socket)
	case err != nil:
		return nil, err
	case answer.Error != nil:
		if !errors.Is(answer.Error, errSameBuild) {
			c.otherBuild.Store(true)
			c.cfg.Logger.Warn("the data plane cannot hand over to this build", "reason", answer.Error)
		}
		return c.takeOver(ctx, socket)
	}
	c.cfg.Logger.Info("the data plane hands over to this build", "pid", answer.PID)
	return c.awaitSuccessor(ctx, socket, con, answer.PID, c.callBudget*time.Duration(1+answer.FrameBytes/bytesPerBudget))
}

// RunsOtherBuild reports whether the process has refused to hand over to the agent's binary.
func (c *Client) RunsOtherBuild() bool { return c.otherBuild.Load() }

// awaitSuccessor begins a session with the successor of a process that has agreed to a handover on
// old.
func (c *Client) awaitSuccessor(ctx context.Context, socket string, old *conn, pid int, budget time.Duration) (*clientSession, error) {
	p, err := os.FindProcess(pid) // holds a pidfd, so that Kill cannot hit another process
	if err != nil {
		return nil, err
	}
	defer p.Release()
	waiting, cancel := context.WithTimeoutCause(ctx, budget, errLate)
	defer cancel()
	release := context.AfterFunc(waiting, old.close)
	defer release()
	_, _ = old.read(&reply{}) // the connection ends when only the successor accepts new ones
	a, cause := begin(waiting, socket, c.cfg.Settings)
	if cause == nil || ctx.Err() != nil {
		return a, cause
	}
	ctx, cancel = context.WithTimeoutCause(ctx, endBudget, errLate)
	defer cancel()
	if err = p.Kill(); err == nil {
		err = awaitEnd(ctx, socket, pid)
	}
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return nil, fmt.Errorf("kill process %d after a failed handover: %w", pid, err)
	}
	return nil, fmt.Errorf("%w: %w", errHandoverFailed, cause)
}

// agree notes the successor that an agent asks for, or returns the reason for a refusal.
func (s *Server) agree(r request) (frameBytes int64, err error) {
	if len(r.Command) == 0 {
		return 0, fmt.Errorf("handover without a command: %w", fabric.ErrMalformed)
	}
	path, err := exec.LookPath(r.Command[0])
	if err != nil {
		return 0, err
	}
	next, nextErr := os.Stat(path)
	own, ownErr := os.Stat("/proc/self/exe") // also works if the binary was removed
	if err := errors.Join(nextErr, ownErr); err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case os.SameFile(own, next):
		return 0, errSameBuild
	case r.Version != stateVersion:
		return 0, fmt.Errorf("its state has version %d, the successor reads version %d", stateVersion, r.Version)
	case s.fabric == nil || s.settings.fixed() != r.Settings.fixed():
		return 0, errOtherSettings
	case !r.Taps && s.fabric.HasKernelNetworks():
		return 0, errors.New("it has networks with the transport kernel, which the successor does not know")
	case s.fabric.Used() > maxState/2:
		return 0, fmt.Errorf("it holds %d bytes of frames, limit %d", s.fabric.Used(), maxState/2)
	}
	s.successor = append([]string{path}, r.Command[1:]...)
	s.passFaults = r.Faults
	return s.fabric.Used(), nil
}

// freeze stops the fabric and returns the state for the successor.
//
// Preconditions: all connections have ended.
func (s *Server) freeze() (_ *state, err error) {
	st := &state{Incarnation: s.incarnation, Inode: s.inode, Settings: s.settings, Orders: s.fencer.Orders()}
	if st.Links, err = descriptor.Inheritable(s.links.(syscall.Conn)); err != nil {
		return nil, fmt.Errorf("keep the listener for links: %w", err)
	}
	for k, p := range s.guests {
		pidfd, err := unix.Dup(p.pidfd)
		if err != nil {
			return nil, fmt.Errorf("keep the process of guest %s of cluster %s: %w", k.guest, k.cluster, err)
		}
		st.Guests = append(st.Guests, guestState{Cluster: k.cluster, Guest: k.guest, PIDFD: pidfd, Output: p.output, OutputBytes: p.outputBytes})
	}
	if !s.passFaults {
		s.fabric.ExpireFaults() // their frames enter the queues, which every successor takes over
	}
	st.Fabric, err = s.fabric.Freeze()
	return st, err
}

// resume makes a new server continue from a state. After an error, the process must end.
func (s *Server) resume(st *state) error {
	s.incarnation, s.inode = st.Incarnation, st.Inode
	for _, g := range st.Guests {
		s.guests[guestKey{g.Cluster, g.Guest}] = &process{pidfd: g.PIDFD, output: g.Output, outputBytes: g.OutputBytes}
	}
	if err := s.fencer.Set(st.Orders); err != nil { // it keeps trying
		s.log.Error("cannot apply the leases of clusters", "error", err)
	}
	f := os.NewFile(uintptr(st.Links), "links")
	l, err := net.FileListener(f)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := s.makeFabric(st.Settings, l); err != nil {
		return err
	}
	return s.fabric.Resume(st.Fabric)
}

// execute replaces this program by its successor. It returns only if that fails. The state can then
// still be resumed.
func execute(command []string, st *state) error {
	fd, err := unix.MemfdCreate("data-plane-state", 0)
	if err != nil {
		return fmt.Errorf("make a file for the state: %w", err)
	}
	f := os.NewFile(uintptr(fd), "state")
	defer f.Close()
	if err := writeState(f, st); err != nil {
		return fmt.Errorf("write the state: %w", err)
	}
	counters.Save()
	err = syscall.Exec(command[0], command, append(os.Environ(), stateEnv+"="+strconv.Itoa(fd)))
	return fmt.Errorf("execute %s: %w", command[0], err)
}

// inheritedState returns the state that a predecessor has passed to execute, or nil if there is none.
func inheritedState() (*state, error) {
	number, ok := os.LookupEnv(stateEnv)
	if !ok {
		return nil, nil
	}
	fd, err := strconv.Atoi(number)
	if err := errors.Join(err, os.Unsetenv(stateEnv)); err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "state")
	defer f.Close()
	return readState(f)
}
