package dataplane

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/protocol/fault"
	"fermata/vmm/qmp"
)

// keptIdle is the number of idle connections kept for later calls: about as many as guests are
// cut at a time.
const keptIdle = 16

// Client is the agent's end of the data plane process.
//
// After the process has died, every call fails with fabric.ErrClosed until Connect is called
// again. If the process runs but does not answer, calls fail within their budget.
//
// Concurrency: safe for use by several goroutines.
type Client struct {
	cfg        Config        // immutable
	callBudget time.Duration // immutable; callBudget outside tests
	otherBuild atomic.Bool

	mu      sync.Mutex
	present *clientSession // guarded by mu; nil: not connected
}

var _ Plane = (*Client)(nil)

// clientSession is the client's end of one session.
type clientSession struct {
	socket             string        // immutable
	token, incarnation string        // immutable
	primary            *conn         // immutable; the session ends when this connection does
	pid                int           // immutable; the process's PID
	lost               chan struct{} // closed when primary has ended

	mu    sync.Mutex
	idle  []*conn // guarded by mu
	over  bool    // guarded by mu
	probe *conn   // guarded by mu; see doubt; nil unless the process owes an answer
}

// errGone returns the error of calls after the process has ended.
func errGone() error { return fmt.Errorf("the node's data plane is not running: %w", fabric.ErrClosed) }

// hello opens a connection. An empty token begins a new session.
func hello(ctx context.Context, socket, token string, settings Settings) (*conn, reply, error) {
	c, err := qmp.Connect(ctx, socket)
	if err != nil {
		return nil, reply{}, err
	}
	con := newConn(c)
	answer, _, err := exchange(ctx, con, request{Op: opHello, Version: protocolVersion, Session: token, Settings: settings}, nil)
	if err == nil && answer.Error != nil {
		err = answer.Error
	}
	if err == nil {
		err = con.checkPeer()
	}
	if err != nil {
		con.close()
		return nil, answer, err
	}
	return con, answer, nil
}

// exchange sends one request and reads the first reply. After an error the connection can no
// longer be used.
func exchange(ctx context.Context, c *conn, r request, frames []byte, files ...*os.File) (answer reply, more []byte, err error) {
	release := context.AfterFunc(ctx, c.close)
	r.Files = len(files)
	if err = c.write(r, frames, files...); err == nil {
		more, err = c.read(&answer)
	}
	if !release() && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return answer, more, err
}

// begin starts a session with the data plane, which ends any other agent's session.
func begin(ctx context.Context, socket string, settings Settings) (*clientSession, error) {
	c, answer, err := hello(ctx, socket, "", settings)
	if err != nil {
		return nil, err
	}
	a := &clientSession{socket: socket, token: answer.Session, incarnation: answer.Incarnation, pid: answer.PID, primary: c, lost: make(chan struct{})}
	go func() {
		defer close(a.lost)
		_, _ = c.read(&reply{}) // the process sends nothing here, so this waits until the connection ends
		a.drop()
	}()
	return a, nil
}

// take returns an idle connection, or opens a new one.
func (a *clientSession) take(ctx context.Context) (*conn, error) {
	a.mu.Lock()
	if a.over {
		a.mu.Unlock()
		return nil, errGone()
	}
	if a.silent() {
		a.mu.Unlock()
		return nil, silence(fault.Unavailable, a.pid, "does not answer")
	}
	if n := len(a.idle); n > 0 {
		c := a.idle[n-1]
		a.idle = a.idle[:n-1]
		a.mu.Unlock()
		return c, nil
	}
	a.mu.Unlock()
	c, _, err := hello(ctx, a.socket, a.token, Settings{})
	// The session may not have noticed the death yet. A missing socket proves none, because state_dir may be away.
	if isGone(err) && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w (%w)", errGone(), err)
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the node's data plane: %w", err)
	}
	return c, nil
}

// put returns a connection after a call.
func (a *clientSession) put(c *conn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.over || len(a.idle) >= keptIdle {
		c.close()
		return
	}
	a.idle = append(a.idle, c)
}

// drop ends the session and closes its idle connections.
func (a *clientSession) drop() {
	a.primary.close()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.over = true
	if a.probe != nil {
		a.probe.close()
	}
	for _, c := range a.idle {
		c.close()
	}
	a.idle, a.probe = nil, nil
}

func (c *Client) session() *clientSession {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.present
}

// call sends a request and returns the reply. It gives up when the budget of the request is used
// up or ctx ends. The caller keeps ownership of files.
func (c *Client) call(ctx context.Context, r request, frames []byte, files ...*os.File) (reply, []byte, error) {
	a := c.session()
	if a == nil {
		return reply{}, nil, errGone()
	}
	budget := c.budgetOf(r)
	if budget > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, budget, errLate)
		defer cancel()
	}
	answer, more, err := a.ask(ctx, r, frames, files...)
	if errors.Is(err, errLate) {
		a.doubt()
		err = silence(fault.Unknown, a.pid, fmt.Sprintf("has not answered the request %s within %s", r.Op, budget))
	}
	if err == nil && answer.Error != nil {
		err = answer.Error
	}
	return answer, more, err
}

// ask sends a request over a connection that no other call uses, and returns the reply.
func (a *clientSession) ask(ctx context.Context, r request, frames []byte, files ...*os.File) (reply, []byte, error) {
	conn, err := a.take(ctx)
	if err != nil {
		return reply{}, nil, err
	}
	answer, more, err := exchange(ctx, conn, r, frames, files...)
	if err != nil {
		conn.close()
		if ctx.Err() == nil && !errors.Is(err, errTooLarge) {
			err = fmt.Errorf("%w (%w)", errGone(), err) // the process has closed the connection
		}
		return reply{}, nil, err
	}
	a.put(conn)
	return answer, more, nil
}

// do is call for requests whose reply has no content.
func (c *Client) do(r request) error {
	_, _, err := c.call(context.Background(), r, nil)
	return err
}

// Incarnation implements Plane. It returns "" if the client is not connected.
func (c *Client) Incarnation() string {
	if a := c.session(); a != nil {
		return a.incarnation
	}
	return ""
}

// PID returns the PID of the process, or 0 if the client is not connected.
func (c *Client) PID() int {
	if a := c.session(); a != nil {
		return a.pid
	}
	return 0
}

// Lost returns a channel that is closed when the session that Connect began has ended, usually
// because the process has died.
func (c *Client) Lost() <-chan struct{} {
	if a := c.session(); a != nil {
		return a.lost
	}
	gone := make(chan struct{})
	close(gone)
	return gone
}

// Close disconnects from the process, which keeps running as long as a guest does.
func (c *Client) Close() {
	c.mu.Lock()
	a := c.present
	c.present = nil
	c.mu.Unlock()
	if a != nil {
		a.drop()
		<-a.lost
	}
}
