package nbd

import (
	"bufio"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
)

const (
	// maxConnections bounds the clients of a listener, and with maxPayload the memory for them.
	// Further clients wait.
	maxConnections = 16

	// acceptPause follows an error of accept, such as a lack of descriptors.
	acceptPause = 100 * time.Millisecond

	// handshakeTime is how long a client may take to select an export. It occupies one of the
	// connections meanwhile.
	handshakeTime = time.Minute
)

// Export is a disk that a Server offers.
//
// The server calls Reader and Writer from several goroutines, and only with ranges inside the disk.
// Their context ends with the connection. A client receives an error as ENOSPC if it means that,
// and otherwise as EIO.
type Export struct {
	Name   string
	Size   int64       // bytes
	Reader Reader      // required
	Writer Writer      // nil: the export is read-only
	Data   *extent.Set // all other parts are holes that read as zeros; nil: no holes are known
}

// Reader reads a disk like an io.ReaderAt.
type Reader interface {
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
}

// Writer changes a disk.
type Writer interface {
	// WriteAt writes like an io.WriterAt.
	WriteAt(ctx context.Context, p []byte, off int64) (int, error)
	// Discard may free the space of a range, whose content is undefined afterwards.
	Discard(ctx context.Context, e extent.Extent) error
	// Flush makes all completed writes durable.
	Flush(ctx context.Context) error
}

// Server serves exports. It authenticates nobody, so the caller must control who can connect.
//
// A writable export has one client at a time. A new client disconnects the previous one and waits
// for the end of its requests. Otherwise a write that a client has repeated after it lost its
// connection could be carried out once more, after a newer write.
//
// Concurrency: safe for use by several goroutines. Do not change the fields after the first call.
type Server struct {
	// Exports are the disks. A client that asks for the empty name gets the first one.
	Exports []Export
	// Report, unless nil, is called with the errors of requests and connections, from several
	// goroutines.
	Report func(error)

	mu       sync.Mutex
	writers  map[*Export]*session   // the newest client of each writable export; guarded by mu
	requests map[chan struct{}]bool // one for each request in progress, closed at its end; guarded by mu
}

// Settle returns when all requests that are in progress now have ended. It does not wait for later
// ones. If ctx ends first, it returns the cause.
func (s *Server) Settle(ctx context.Context) error {
	s.mu.Lock()
	requests := maps.Clone(s.requests)
	s.mu.Unlock()
	for ended := range requests {
		select {
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// track counts a request as in progress until end is called.
func (s *Server) track() (end func()) {
	ended := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.requests == nil {
		s.requests = map[chan struct{}]bool{}
	}
	s.requests[ended] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.requests, ended)
		close(ended)
	}
}

// session is the server's side of one connection.
type session struct {
	server *Server
	conn   net.Conn
	in     *bufio.Reader // from conn
	end    context.CancelFunc
	ended  chan struct{} // closed when no request is in progress any more

	// The handshake sets these:
	export     *Export
	structured bool    // the client understands structured replies
	mapped     *Export // the export for which the client has selected allocationContext

	sending sync.Mutex // held while a reply is written to conn
}

// Serve serves the clients of l until ctx ends, which is not an error. It closes l, and returns when
// all connections have ended.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	clients.Go(func() {
		<-ctx.Done()
		l.Close()
	})
	room := semaphore.NewWeighted(maxConnections)
	for room.Acquire(ctx, 1) == nil {
		conn, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				break
			}
			if errors.Is(err, net.ErrClosed) {
				return err
			}
			room.Release(1)
			_ = wait.For(ctx, acceptPause) // if ctx has ended, so does the loop
			continue
		}
		clients.Go(func() {
			defer room.Release(1)
			s.report(s.ServeConn(ctx, conn))
		})
	}
	return nil
}

// ServeConn serves one client until it leaves or ctx ends. Neither is an error. Requests that are in
// progress then get no reply, so that the client can repeat them. ServeConn closes conn.
func (s *Server) ServeConn(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	c := &session{server: s, conn: conn, in: bufio.NewReader(conn), end: cancel, ended: make(chan struct{})}
	defer close(c.ended)

	late := time.AfterFunc(handshakeTime, cancel)
	err := c.negotiate()
	late.Stop()
	if err == nil {
		s.replaceWriter(c)
		err = c.transmit(ctx)
	}
	for _, left := range []error{io.EOF, net.ErrClosed, io.ErrClosedPipe, unix.ECONNRESET, unix.EPIPE, context.Canceled} {
		if errors.Is(err, left) {
			return nil
		}
	}
	return err
}

// replaceWriter makes c the only client of its export, if that is writable.
func (s *Server) replaceWriter(c *session) {
	if c.export.Writer == nil {
		return
	}
	s.mu.Lock()
	if s.writers == nil {
		s.writers = map[*Export]*session{}
	}
	previous := s.writers[c.export]
	s.writers[c.export] = c
	s.mu.Unlock()
	if previous != nil {
		previous.end()
		<-previous.ended
	}
}

// find returns the export with a name, or nil.
func (s *Server) find(name string) *Export {
	for i := range s.Exports {
		if name == "" || s.Exports[i].Name == name {
			return &s.Exports[i]
		}
	}
	return nil
}

func (s *Server) report(err error) {
	if err != nil && s.Report != nil {
		s.Report(err)
	}
}
