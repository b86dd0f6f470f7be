package dataplane

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
	"fermata/vmm/qmp"
)

const (
	// callBudget bounds the wait for an answer. A process that takes longer was stopped,
	// hangs, or runs on a badly overloaded host.
	callBudget = 10 * time.Second
	// statsBudget bounds the wait for counters and for the fencer. It is shorter because the
	// node's heartbeat needs them.
	statsBudget = 2 * time.Second
)

// errLate is the cancellation cause of a call whose budget is used up.
var errLate = errors.New("the data plane has not answered in time")

// budgetOf returns how long the process may take to answer a request, even if the caller would
// wait longer, because a guest may be paused meanwhile. 0 means no limit. It is for the wait for
// other nodes, which ends with the caller's context.
func (c *Client) budgetOf(r request) time.Duration {
	switch r.Op {
	case opWaitMarkers, opAwaitFlush:
		return 0
	case opStats, opFence, opOrders:
		return min(statsBudget, c.callBudget)
	case opDrain:
		return c.callBudget + r.For
	default:
		return c.callBudget
	}
}

// silence returns the error for a process that runs but does not answer. A pid of 0 means that
// its PID is unknown.
func silence(class fault.Class, pid int, what string) error {
	if pid == 0 {
		return fault.New(class, "the node's data plane %s", what)
	}
	return fault.WithHint(fault.New(class, "the node's data plane (process %d) %s", pid, what), fmt.Sprintf(
		"if it is stopped, resume it with `kill -CONT %d`; if it hangs, end it with `kill -KILL %d`: the agent then starts a new one, and the frames in the old one are lost", pid, pid))
}

// explainLate returns err unless it is errLate. In that case, it returns an error that names the
// process at the socket and says what to do.
func explainLate(err error, socket, what string) error {
	if errors.Is(err, errLate) {
		return silence(fault.Unavailable, readPID(socket), what)
	}
	return err
}

// doubt is called when the process has not answered a call in time. It sends a probe. Until the
// process answers it, all further calls fail at once. Otherwise, a loop over many guests would
// wait for the budget of a call for each of them.
func (a *clientSession) doubt() {
	// This does not block: the kernel accepts the connection and buffers the request.
	u, err := qmp.Connect(context.Background(), a.socket)
	if err != nil {
		return // the next call returns the reason
	}
	probe := newConn(u)
	err = probe.write(request{Op: opHello, Version: protocolVersion, Session: a.token}, nil)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil || a.over || a.probe != nil {
		probe.close()
		return
	}
	a.probe = probe
}

// silent reports whether the process has not answered the probe of doubt yet.
//
// Preconditions: mu is held.
func (a *clientSession) silent() bool {
	if a.probe == nil {
		return false
	}
	if !a.probe.hasNews() {
		return true
	}
	a.probe.close()
	a.probe = nil
	return false
}

// hasNews reports whether the connection has unread data or has ended.
func (c *conn) hasNews() bool {
	news := false
	err := descriptor.With(c.unix, func(fd int) (err error) {
		news, err = descriptor.Readable(fd, 0)
		return err
	})
	return err != nil || news
}

// pidPath returns the path of the file with the PID of the process at a socket. An agent reads it
// if the process does not answer. The socket's own credentials would name the agent that created
// it.
func pidPath(socket string) string { return strings.TrimSuffix(socket, ".sock") + ".pid" }

func writePID(socket string, pid int) error {
	return os.WriteFile(pidPath(socket), []byte(strconv.Itoa(pid)+"\n"), 0o600)
}

// readPID returns the PID of the process at a socket, or 0 if it is unknown.
func readPID(socket string) int {
	b, _ := os.ReadFile(pidPath(socket)) // without the PID, the error message only says less
	pid, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return max(pid, 0)
}
