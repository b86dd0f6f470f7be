package dataplane

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/internal/daemonlog"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	// needlessFor is how long the process keeps running without an agent and without a
	// running guest while it still has a cluster. An agent can restart in this time.
	needlessFor = 10 * time.Second
	// lookEvery is the interval at which the process checks whether it is still needed.
	lookEvery = time.Second
	// listenBudget bounds the wait for the listen address of links, which the previous
	// process may still use.
	listenBudget = 5 * time.Second
	// helloBudget bounds the wait for the first request on a connection.
	helloBudget = 10 * time.Second
)

// Server is the data plane: a fabric and the socket on which it serves an agent.
//
// Concurrency: safe for use by several goroutines.
type Server struct {
	listener    *net.UnixListener // immutable
	path        string            // immutable; of the listener
	inode       uint64            // immutable after resume; of the socket's path
	log         hclog.Logger      // immutable
	fencer      *fencer.Fencer    // immutable
	incarnation string            // immutable after resume
	needlessFor time.Duration     // immutable; needlessFor outside tests
	lookEvery   time.Duration     // immutable; lookEvery outside tests
	end         context.CancelFunc

	work   sync.WaitGroup // connections, lookRound and the fencer
	frozen *state         // for the successor; set by Serve when it returns

	mu         sync.Mutex
	settings   Settings              // guarded by mu; of the fabric
	identity   *identity.Identity    // guarded by mu; likewise; nil: plain text
	fabric     *fabric.Fabric        // guarded by mu; nil before the first agent
	links      net.Listener          // guarded by mu; the fabric's
	endFabric  func()                // guarded by mu; see runFabric
	successor  []string              // guarded by mu; command to hand over to; nil: none
	passFaults bool                  // guarded by mu; the successor continues injected faults
	session    *session              // guarded by mu; nil: no agent
	guests     map[guestKey]*process // guarded by mu
	needed     time.Time             // guarded by mu; when an agent or a running guest was last seen
}

type guestKey struct{ cluster, guest string }

// session is the connection to one agent.
type session struct {
	token string
	conns map[*conn]bool // guarded by Server.mu
}

// NewServer returns a data plane that serves a listener. It accepts only agents that run as the
// same user.
func NewServer(l *net.UnixListener, log hclog.Logger) (*Server, error) {
	return newServer(l, l.Addr().String(), log)
}

// newServer is NewServer for a listener whose address may be a short cut of another process to its path.
func newServer(l *net.UnixListener, path string, log hclog.Logger) (*Server, error) {
	inode, err := inodeOf(path)
	if err != nil {
		return nil, fmt.Errorf("check the data plane's socket: %w", err)
	}
	token, err := newToken()
	if err != nil {
		return nil, err
	}
	return &Server{
		listener: l, path: path, inode: inode, log: log, fencer: fencer.New(log), incarnation: token, needlessFor: needlessFor, lookEvery: lookEvery,
		guests: map[guestKey]*process{}, needed: time.Now(),
	}, nil
}

// inodeOf returns the inode that is now at a path.
func inodeOf(path string) (uint64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Sys().(*syscall.Stat_t).Ino, nil
}

func newToken() (string, error) {
	b := make([]byte, 8)
	if _, err := rand.Read(b); err != nil {
		return "", fmt.Errorf("make a random token: %w", err)
	}
	return hex.EncodeToString(b), nil
}

// Serve runs the data plane until an agent ends it or asks for a handover, ctx ends, or it is no
// longer needed. It returns when all its goroutines have ended.
func (s *Server) Serve(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	s.end = func() { cancel(nil) }
	defer s.end()
	release := context.AfterFunc(ctx, func() { _ = s.listener.Close() })
	defer release()
	if s.fabric != nil { // resumed
		s.runFabric(ctx, cancel)
	}
	s.work.Go(func() { s.lookRound(ctx) })
	s.work.Go(func() { s.fencer.Run(ctx) })
	for {
		u, aerr := s.listener.AcceptUnix()
		if ctx.Err() != nil || errors.Is(aerr, net.ErrClosed) {
			closeAccepted(u)
			break
		}
		if aerr != nil { // the process is out of descriptors, or the agent hung up before the accept
			s.log.Warn("connection not accepted", "error", aerr)
			_ = wait.For(ctx, lookEvery/20)
			continue
		}
		s.work.Go(func() { s.serve(ctx, newConn(u), cancel) })
	}
	s.end()
	s.work.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		err = cause
	} else if s.successor != nil {
		s.frozen, err = s.freeze()
	}
	if s.fabric != nil {
		s.endFabric()
	}
	for _, p := range s.guests {
		p.close()
	}
	return err
}

func closeAccepted(u *net.UnixConn) {
	if u != nil {
		_ = u.Close() // an error does no harm: the connection was not used
	}
}

// lookRound ends the process when it is no longer needed. Until then, it limits the size of the
// guests' output files.
func (s *Server) lookRound(ctx context.Context) {
	ticker := time.NewTicker(s.lookEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if why := s.needless(); why != "" {
			s.log.Info("data plane ends", "reason", why)
			s.end()
			return
		}
		s.trimOutput()
	}
}

// needless returns the reason why the process is no longer needed, or "" if it is.
func (s *Server) needless() string {
	// Without the socket's path, no agent can find the process. The next agent starts
	// another one.
	inode, err := inodeOf(s.path)
	orphaned := err != nil || inode != s.inode
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.session != nil {
		s.needed = time.Now()
		return ""
	}
	if orphaned {
		return "no agent, and its socket was removed"
	}
	for _, p := range s.guests {
		if p.runs() {
			s.needed = time.Now()
			return ""
		}
	}
	if s.fencer.Needed() { // for adopted guests, which are not among s.guests
		s.needed = time.Now()
		return ""
	}
	if s.fabric != nil {
		if clusters, err := s.fabric.Clusters(); err == nil && len(clusters) == 0 {
			return "no agent and no cluster"
		}
	}
	if time.Since(s.needed) < s.needlessFor {
		return ""
	}
	return "no agent and no running guest"
}

// serve handles one connection.
func (s *Server) serve(ctx context.Context, c *conn, fail context.CancelCauseFunc) {
	defer c.close()
	release := context.AfterFunc(ctx, c.close)
	defer release()
	if err := c.checkPeer(); err != nil {
		s.log.Warn("connection refused", "error", err)
		return
	}
	if err := c.unix.SetReadDeadline(time.Now().Add(helloBudget)); err != nil {
		return
	}
	var hello request
	if _, err := c.read(&hello); err != nil {
		return
	}
	if err := c.unix.SetReadDeadline(time.Time{}); err != nil {
		return
	}
	if hello.Op == opEnd {
		s.log.Info("data plane ends", "reason", "requested by the agent")
		_ = c.write(reply{PID: os.Getpid()}, nil) // the process ends in any case
		s.end()
		return
	}
	if c.hasNews() {
		// The agent has given up and closed the connection, while this process was
		// stopped. Its hello must not end the session of an agent that came later.
		return
	}
	if hello.Op == opHandOver {
		frameBytes, err := s.agree(hello)
		_ = c.write(reply{Error: wireErrorOf(err), PID: os.Getpid(), FrameBytes: frameBytes}, nil) // the handover needs no agent
		if err == nil {
			_ = s.listener.Close() // ends Serve; new connections wait for the successor
		}
		return
	}
	ses, err := s.admit(ctx, hello, c, fail)
	answer := reply{Error: wireErrorOf(err), Version: protocolVersion, Incarnation: s.incarnation, PID: os.Getpid()}
	if ses != nil {
		answer.Session = ses.token
	}
	werr := c.write(answer, nil)
	if err != nil {
		return
	}
	if werr == nil {
		s.answer(ctx, c)
	}
	s.leave(ses, c, hello.Session == "")
}

// admit checks a hello and adds the connection to its session. Without a token, it begins a
// session.
func (s *Server) admit(ctx context.Context, hello request, c *conn, fail context.CancelCauseFunc) (*session, error) {
	switch {
	case hello.Op != opHello:
		return nil, fmt.Errorf("got the request %s before hello: %w", hello.Op, fabric.ErrMalformed)
	case hello.Version != protocolVersion:
		return nil, fmt.Errorf("%w (%d, the agent speaks %d)", errOtherVersion, protocolVersion, hello.Version)
	case hello.Session == "":
		return s.begin(ctx, hello.Settings, c, fail)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.session == nil || s.session.token != hello.Session {
		return nil, fmt.Errorf("another agent has taken over the data plane: %w", fabric.ErrClosed)
	}
	s.session.conns[c] = true
	return s.session, nil
}

// begin begins a session and ends the previous one.
func (s *Server) begin(ctx context.Context, settings Settings, c *conn, fail context.CancelCauseFunc) (*session, error) {
	token, err := newToken()
	if err != nil {
		return nil, err
	}
	s.mu.Lock() // throughout, because a fabric without a session and a cluster is needless
	defer s.mu.Unlock()
	if err := s.start(ctx, settings, fail); err != nil {
		return nil, err
	}
	s.endSession()
	s.session = &session{token: token, conns: map[*conn]bool{c: true}}
	return s.session, nil
}

// start creates the fabric for the first agent. For later agents, it applies the settings that
// may change.
//
// Preconditions: mu is held.
func (s *Server) start(ctx context.Context, settings Settings, fail context.CancelCauseFunc) error {
	if s.fabric != nil && s.settings.fixed() != settings.fixed() {
		return errOtherSettings
	}
	if s.fabric != nil {
		s.settings = settings
		settings.followRevocations(s.identity)
		daemonlog.Style{Level: settings.LogLevel, JSON: settings.LogJSON}.Apply(s.log)
		s.fabric.SetTotalBytes(settings.FrameBytes)
		return nil
	}
	l, err := listen(ctx, settings.Listen)
	if err != nil {
		return err
	}
	if err := s.makeFabric(settings, l); err != nil {
		return err
	}
	s.runFabric(ctx, fail)
	return nil
}

// makeFabric creates the fabric. It takes ownership of the listener for links.
//
// Preconditions: mu is held, or there is no connection yet. The same holds for runFabric.
func (s *Server) makeFabric(settings Settings, l net.Listener) error {
	daemonlog.Style{Level: settings.LogLevel, JSON: settings.LogJSON}.Apply(s.log)
	cfg, id, err := settings.fabricConfig(s.incarnation, l, s.log.Named("fabric"))
	if err == nil {
		cfg.Fenced = s.fencer.Fenced
		s.fabric, err = fabric.New(cfg)
	}
	if err != nil {
		return errors.Join(err, l.Close())
	}
	s.settings, s.links, s.identity = settings, l, id
	return nil
}

// runFabric runs the fabric until endFabric is called. It outlasts ctx, so that it can be frozen when
// the last call has ended.
func (s *Server) runFabric(ctx context.Context, fail context.CancelCauseFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() {
		if err := s.fabric.Run(ctx); err != nil {
			fail(err)
		}
	})
	s.endFabric = func() {
		cancel()
		running.Wait()
	}
}

func listen(ctx context.Context, address string) (l net.Listener, err error) {
	begun := time.Now()
	err = wait.Until(ctx, lookEvery/20, func() (bool, error) {
		l, err = net.Listen("tcp", address)
		switch {
		case err == nil:
			return true, nil
		case errors.Is(err, syscall.EADDRINUSE) && time.Since(begun) <= listenBudget:
			return false, nil
		default:
			return false, fmt.Errorf("listen for links: %w", err)
		}
	})
	return l, err
}

// leave removes a connection from its session. If it is the session's first one, the agent has
// ended or disconnected, and leave ends the session.
func (s *Server) leave(ses *session, c *conn, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(ses.conns, c)
	if first && s.session == ses {
		s.endSession()
	}
}

// endSession ends the session, if there is one, and the cuts that its agent has begun.
//
// Preconditions: mu is held. A session that begins meanwhile would lose its cut.
func (s *Server) endSession() {
	if s.session == nil {
		return
	}
	for c := range s.session.conns {
		c.close() // cancels its call
	}
	s.session, s.needed = nil, time.Now()
	s.fabric.Abandon()
}

// incoming is one request with its frames and descriptors.
type incoming struct {
	request request
	frames  []byte
	files   []*os.File
}

// watchAfter is how long a request must run before the server watches its connection, so that it
// can cancel the request when the agent disconnects. Most requests are shorter. They come while a
// guest is paused, and one more goroutine would cost an additional wake-up.
const watchAfter = 5 * time.Millisecond

// answer handles requests until the connection ends, which also cancels the request in progress.
func (s *Server) answer(ctx context.Context, c *conn) {
	for {
		in, err := readRequest(c)
		if err != nil {
			return
		}
		asked, cancel := context.WithCancel(ctx)
		watched := make(chan struct{})
		watch := time.AfterFunc(watchAfter, func() {
			defer close(watched)
			if _, err := c.in.Peek(1); err != nil { // returns nil when the next request arrives
				cancel()
			}
		})
		err = s.do(asked, c, in)
		if !watch.Stop() {
			<-watched
		}
		cancel()
		if err != nil {
			return
		}
	}
}

func readRequest(c *conn) (in incoming, err error) {
	in.frames, err = c.read(&in.request)
	in.files = c.takeFiles()
	if err == nil && len(in.files) != in.request.Files {
		err = fmt.Errorf("got %d descriptors with the request %s, want %d", len(in.files), in.request.Op, in.request.Files)
	}
	if err != nil {
		closeFiles(in.files)
	}
	return in, err
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // nothing was written through it
	}
}

// do handles one request and sends the reply. It returns an error only if the connection failed.
func (s *Server) do(ctx context.Context, c *conn, in incoming) error {
	s.mu.Lock()
	f := s.fabric
	s.mu.Unlock()
	if in.request.Op == opTrace {
		return c.write(reply{Error: wireErrorOf(trace(ctx, f, c, in.request))}, nil)
	}
	answer, frames, err := s.call(ctx, f, in)
	answer.Error = wireErrorOf(err)
	err = c.write(answer, frames)
	if errors.Is(err, errTooLarge) {
		err = c.write(reply{Error: wireErrorOf(err)}, nil)
	}
	return err
}
