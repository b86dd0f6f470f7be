package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"fermata/internal/sshlogin"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
)

const (
	// SSHPort is where the sshd of a guest listens.
	SSHPort = sshlogin.Port
	// LoginTime is how long a guest may be silent during a login.
	LoginTime = 30 * time.Second
	// graceTime is how long a session outlasts its context, to end commands and remove unfinished files.
	graceTime = 3 * time.Second
)

// errNotSetUp marks the failures of a login that end when a guest has finished booting.
var errNotSetUp = errors.New("cannot log in")

// Session is a login to a guest.
//
// Concurrency: safe for use by several goroutines.
type Session struct {
	op     api.OperatorClient
	guest  Guest
	conn   *netConn
	client *ssh.Client
	end    func()        // ends the call
	closed chan struct{} // closed when the connection has ended

	mu   sync.Mutex // also keeps new commands from starting while all are being terminated
	busy int        // commands and copies that have to go on; guarded by mu
}

// Login makes one attempt to log in as user or, if that is empty, as the user of the guest's cloud_init. The session
// ends soon after ctx.
func Login(ctx context.Context, op api.OperatorClient, g Guest, user string) (*Session, error) {
	return logIn(ctx, op, g, user, LoginTime)
}

func logIn(ctx context.Context, op api.OperatorClient, g Guest, user string, patience time.Duration) (*Session, error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	trying, cancel := context.WithCancel(ctx)
	defer cancel()
	keep := context.AfterFunc(trying, end)
	// A slow guest may take long as a whole, and a new attempt would only make it slower.
	silent := time.AfterFunc(patience, cancel)
	defer silent.Stop()
	s := &Session{op: op, guest: g, end: end, closed: make(chan struct{})}
	err := s.open(life, user, func() {
		if trying.Err() == nil {
			silent.Reset(patience)
		}
	})
	if !keep() {
		err = cmp.Or(ctx.Err(), fault.WithHint(
			fault.New(fault.Unavailable, "%w: its sshd has not answered for %s", errNotSetUp, patience), s.seeConsole()))
	}
	if err != nil {
		end()
		return nil, err
	}
	go func() {
		defer close(s.closed)
		defer context.AfterFunc(ctx, func() { time.AfterFunc(graceTime, end) })()
		_ = s.client.Wait() // explain finds the reason
	}()
	return s, nil
}

// open calls heard whenever the guest has sent something.
func (s *Session) open(ctx context.Context, user string, heard func()) error {
	target := &api.AttachTarget{Cluster: s.guest.Cluster, Guest: s.guest.Name, Port: SSHPort, Keys: true}
	call, err := attach.Dial(ctx, s.op, target)
	if err != nil {
		return err
	}
	s.conn = &netConn{Conn: call, heard: heard}
	switch s.client, err = sshlogin.Over(s.conn, call.Keys, user); {
	case err == nil:
		return nil
	case errors.Is(err, sshlogin.ErrHostKey):
		return fault.WithHint(fault.New(fault.Denied, "%w: %w", errNotSetUp, err),
			"its image needs cloud-init, which installs the keys; "+s.seeConsole())
	case errors.Is(err, sshlogin.ErrRefused):
		return fault.WithHint(fault.New(fault.Denied, "%w: %w", errNotSetUp, err),
			"the key must be in that user's ~/.ssh/authorized_keys, where cloud-init puts it")
	case s.callError() != nil && fault.ClassOf(s.callError()) != fault.Unknown: // a busy sshd resets connections
		return s.callError()
	default:
		return fault.WithHint(fault.New(fault.Unavailable, "%w: %w", errNotSetUp, err), s.seeConsole())
	}
}

func (s *Session) seeConsole() string {
	return "see fermata cluster console " + s.guest.Cluster + " " + s.guest.Name
}

// Instance identifies the boot of the cluster from which the guest descends. Restarts and rollbacks keep it, but a
// cluster that boots from a saved disk has another.
func (s *Session) Instance() string {
	digest := sha256.Sum256([]byte(s.conn.Keys.HostPublic()))
	return hex.EncodeToString(digest[:8])
}

// Close logs out. It waits a moment for the guest's node, but not for the guest.
func (s *Session) Close() error {
	defer s.end()
	defer time.AfterFunc(graceTime, s.end).Stop()
	s.conn.hangUp()
	<-s.closed
	return nil
}

func (s *Session) hasEnded() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

// callError returns why the coordinator or the node has ended the connection, or nil if they have not.
func (s *Session) callError() error {
	if err := s.conn.Err(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// explain returns the cause of err, an error of ssh or sftp that may come from a broken connection.
func (s *Session) explain(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return cmp.Or(s.check(), err)
}

// check returns once the connection has proved to be alive, or why it is dead.
func (s *Session) check() error {
	if _, _, broken := s.client.SendRequest("keepalive@openssh.com", true, nil); broken == nil {
		return nil
	}
	s.end()
	<-s.closed
	return cmp.Or(s.callError(), fault.WithHint(fault.New(fault.Unknown, "the guest has closed the connection"),
		s.seeConsole()))
}

// netConn reports reads, and has the methods that ssh demands but does not need.
type netConn struct {
	*attach.Conn
	heard func()

	writing sync.Mutex // a call has one writer at a time; its end interrupts that
	hungUp  bool       // guarded by writing
}

func (c *netConn) Read(p []byte) (int, error) {
	defer c.heard()
	return c.Conn.Read(p)
}

func (c *netConn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.hungUp {
		return len(p), nil // after an error, ssh would cancel the call before its end has reached the guest
	}
	return c.Conn.Write(p)
}

// hangUp ends the connection in the ordinary way. Read fails when that is done.
func (c *netConn) hangUp() {
	c.writing.Lock()
	defer c.writing.Unlock()
	if !c.hungUp {
		c.hungUp = true
		_ = c.CloseWrite() // it never fails
		c.Abort(context.Canceled)
	}
}

func (*netConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*netConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*netConn) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (*netConn) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (*netConn) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }
