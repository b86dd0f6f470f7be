package pager

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/wait"
	"fermata/vmm/qmp"
	"fermata/vmm/uffd"
)

// retryPause is the time between two attempts at something that has failed.
const retryPause = 250 * time.Millisecond

// Source is where a Server gets its data. Several goroutines call its methods.
type Source interface {
	// Read calls read with the opened image of a block.
	Read(ctx context.Context, b Block, read func(*repository.Opened) error) error
	// Pace calls work when the background may load so many bytes, unless ctx ends first.
	Pace(ctx context.Context, bytes int64, work func())
	// Demand notes that a guest waits for data.
	Demand()
}

// Server fills the memory of one guest.
//
// Concurrency: safe for use by several goroutines.
type Server struct {
	*memory
	dir      string
	touched  string // see Job
	source   Source
	listener *net.UnixListener
	bases    []*uffd.FileFiller // by block; nil for one without a Base
	ready    chan struct{}      // closed when memory.fd and bases are set
	cancel   context.CancelFunc
	running  sync.WaitGroup // goroutines that cannot hang with the repository

	mu      sync.Mutex
	link    net.Conn // the agent's; nil if there is none; guarded by mu
	phase   phase    // guarded by mu
	account account  // guarded by mu
}

// phase is how far a Server has come. It never decreases.
type phase int

const (
	filling  phase = iota
	given          // all has arrived, and the link reads the faults
	released       // all has arrived, and the memory is not registered any more
)

// Serve starts the Server of the Job in dir.
func Serve(ctx context.Context, dir string, job Job, source Source) (*Server, error) {
	m, err := openMemory(job)
	if err != nil {
		return nil, err
	}
	s := &Server{memory: m, dir: dir, touched: job.Touched, source: source, ready: make(chan struct{})}
	s.account = newAccount(m)
	path := filepath.Join(dir, socketName)
	if err = os.RemoveAll(path); err == nil {
		s.listener, err = qmp.Listen(path)
	}
	if err != nil {
		return nil, errors.Join(err, m.close())
	}
	ctx, s.cancel = context.WithCancel(ctx)
	s.aim(ctx) // a predecessor may have had the Target
	s.running.Go(func() { s.accept(ctx) })
	go s.fill(ctx) // nobody waits for it, because it may hang with the repository
	return s, nil
}

// Close ends the Server. If memory is still missing, the guest waits for the next one.
func (s *Server) Close() error {
	s.cancel()
	err := s.listener.Close()
	s.mu.Lock()
	s.phase = released // so that the end of the link changes nothing
	s.endLink()
	s.mu.Unlock()
	s.running.Wait()
	for _, base := range s.bases {
		if base != nil {
			err = errors.Join(err, base.Close())
		}
	}
	return errors.Join(err, s.close())
}

// aim begins to answer the faults of the Target, if that exists now. After a failure, it gives the listener a deadline,
// so that accept calls it again. Only one goroutine at a time calls it.
func (s *Server) aim(ctx context.Context) {
	if s.fd != nil {
		return
	}
	_ = s.listener.SetDeadline(time.Time{}) // fails only after Close
	err := s.openBases()
	if err == nil {
		err = s.borrow(s.dir)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case errors.Is(err, uffd.ErrRevoked) && s.account.missing == 0: // the agent has begun to end the Job
		s.phase = released
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		s.account.broken = err
		_ = s.listener.SetDeadline(time.Now().Add(retryPause))
	default:
		s.account.broken, s.account.begun = nil, time.Now()
		s.source.Demand() // the guest is about to need the processors
		close(s.ready)
		s.running.Go(func() { s.serve(ctx) })
	}
}

func (s *Server) openBases() error {
	for _, b := range s.blocks[len(s.bases):] {
		var base *uffd.FileFiller
		if b.Base != "" {
			f, err := os.OpenFile(b.Base, os.O_RDWR, 0)
			if err != nil {
				return err
			}
			base, err = uffd.NewFileFiller(f, int(b.Image.Size))
			if err = errors.Join(err, f.Close()); err != nil {
				return err
			}
		}
		s.bases = append(s.bases, base)
	}
	return nil
}

// serve answers faults until all has arrived, and then lets go of the memory.
func (s *Server) serve(ctx context.Context) {
	defer context.AfterFunc(ctx, s.fd.Stop)()
	err := s.wakeAll()
	if err == nil {
		err = s.fd.Serve(func(faults []uffd.Fault) {
			for _, f := range faults {
				s.answer(ctx, f)
			}
		})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		s.account.broken = err
	default:
		if s.phase = given; s.link == nil || handedOver.send(s.link) != nil {
			s.endLink()
		}
	}
}

// answer answers a fault, or begins to. It does not wait for the repository.
func (s *Server) answer(ctx context.Context, f uffd.Fault) {
	p, err := s.find(f.Addr)
	switch {
	case err != nil:
	case !f.Missing:
		err = s.answerWrite(p, f.Addr)
	case s.arrived(p):
		err = s.fillZeros(p, f.Addr)
	default:
		s.demand(ctx, p, true)
		return
	}
	s.mu.Lock()
	s.account.broken = err
	s.mu.Unlock()
	if err != nil { // perhaps there is no memory. The thread then faults again.
		time.AfterFunc(retryPause, func() { _ = s.wakeAll() }) // fails only if the guest or the Server has ended
	}
}

// answerWrite passes the fault of a write on to the link. Without one, it lets the guest write.
func (s *Server) answerWrite(p place, addr uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link != nil && writeFault.at(addr).send(s.link) == nil {
		return nil
	}
	s.endLink()
	b := s.blocks[p.block]
	around := b.unit(p.unit).RoundOut(object.LeafBytes).Intersect(extent.Extent{Len: b.Image.Size})
	return s.fd.Unprotect(b.addresses(around))
}

// accept takes the agent's connections, until the listener is closed.
func (s *Server) accept(ctx context.Context) {
	for {
		conn, err := s.listener.Accept()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			s.aim(ctx)
			continue
		} else if err != nil {
			if wait.For(ctx, retryPause) != nil {
				return
			}
			continue
		}
		s.aim(ctx)
		_ = conn.SetReadDeadline(time.Now().Add(sendBudget)) // fails only after Close
		if m, err := receive(conn); err != nil || m != track || !s.beginLink(conn) {
			_ = conn.Close() // nothing was written that matters
			continue
		}
		_ = conn.SetReadDeadline(time.Time{})
		s.running.Go(func() { s.listen(ctx, conn) })
	}
}

// beginLink replaces the link, and reports whether conn is the new one.
func (s *Server) beginLink(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLink()
	if s.phase != filling {
		_ = refused.send(conn) // without it, the agent gets an error
		return false
	}
	if s.fd == nil || accepted.send(conn) != nil {
		return false
	}
	s.link = conn
	return true
}

// listen loads what a link wants, until it ends.
func (s *Server) listen(ctx context.Context, conn net.Conn) {
	for m, err := receive(conn); err == nil; m, err = receive(conn) {
		if p, err := s.find(m.addr()); err == nil && m.kind() == want {
			s.demand(ctx, p, false)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link == conn {
		s.endLink()
	}
}

// Revoke ends the link, because the agent hangs.
func (s *Server) Revoke() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLink()
}

// endLink ends the link, if there is one, so that no thread waits for the agent.
//
// Preconditions: mu is held.
func (s *Server) endLink() {
	had := s.link != nil
	if had {
		// Close may return before the descriptor is closed, but the agent must see the end before the guest writes.
		if conn, ok := s.link.(*net.UnixConn); ok {
			_ = conn.CloseWrite()
		}
		_ = s.link.Close() // the agent takes any end of the connection for a revocation
		s.link = nil
	}
	// These calls fail only if the guest has ended, or if the memory is not registered with this descriptor any more.
	switch {
	case s.phase == given:
		for _, b := range s.blocks {
			_ = s.fd.Unregister(b.whole())
		}
		s.phase = released
	case s.phase == filling && had:
		_ = s.wakeAll()
	}
}
