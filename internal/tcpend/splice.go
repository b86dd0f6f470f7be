package tcpend

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// grace is how long the peer of a guest may take to receive the bytes that came before a reset.
	grace = 10 * time.Second
	// patience is that time for the guest, which may be paused, or its answers held.
	patience = 24 * time.Hour
	// maxDiscard is how much an end may send to one that has gone, before it has taken the last bytes of that one. It is
	// more than the buffers on the way hold, so that a service can echo them.
	maxDiscard = 64 << 20
)

// End is one of the two connections that Splice joins. Read returns io.EOF only at an ordinary end. Close interrupts
// all other methods, and resets the connection unless CloseWrite has been called.
type End interface {
	io.ReadWriteCloser
	CloseWrite() error
	// Wait follows the io.EOF of Read, and returns an error when the connection takes no more. It may return nil once
	// CloseWrite has been called and Close would lose nothing, or at once if it cannot tell.
	Wait() error
	// Flush returns when Close would lose nothing that was written, or ctx ends. Nothing is written afterwards.
	Flush(ctx context.Context)
}

// Splice copies both ways, with a buffer of the given size for each, and closes the ends. If one breaks, the other gets
// what had arrived from it, and is then closed. If ctx ends, both are closed at once.
//
// The guest has a day for those last bytes, and its peer 10 s. If the guest has refused bytes, no ordinary end follows.
// Splice returns why the guest's end has broken, unless the peer's has done so before.
func Splice(ctx context.Context, guest, peer End, bufferBytes int) error {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	closeBoth := sync.OnceFunc(func() { _, _ = peer.Close(), guest.Close() }) // there is nobody to tell
	defer closeBoth()
	context.AfterFunc(ctx, closeBoth)

	g, p := newSide(guest), newSide(peer)
	s := &splice{guest: g, bufferBytes: bufferBytes, abort: abort, broken: make(chan *side, 4)}
	go func() {
		defer close(s.broken)
		var back sync.WaitGroup
		defer back.Wait()
		back.Go(func() { s.carry(ctx, g, p) })
		s.carry(ctx, p, g)
	}()
	first := <-s.broken
	switch first {
	case p:
		g.flush(ctx, patience)
	case g:
		p.flush(ctx, grace)
	}
	abort()
	for range s.broken { // until both directions have ended
	}
	if first == g {
		return g.err
	}
	return nil
}

// splice is what the two directions of a Splice share.
type splice struct {
	guest       *side
	bufferBytes int
	abort       func()
	broken      chan *side // has room for a report of each end from each direction
}

// side is an End, and what is known about it.
type side struct {
	End
	written    chan struct{} // closed by endWriting, when nothing more is written to it
	endWriting func()
	refuses    atomic.Bool // a write to it has failed
	err        error       // that its reader has met before the abort
}

func newSide(e End) *side {
	written := make(chan struct{})
	return &side{End: e, written: written, endWriting: sync.OnceFunc(func() { close(written) })}
}

// flush waits until s has got the last bytes of the other end.
func (s *side) flush(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case <-s.written:
		s.Flush(ctx)
	case <-ctx.Done():
	}
}

// carry copies one direction with its ordinary end, and reports the ends that it finds broken.
func (s *splice) carry(ctx context.Context, to, from *side) {
	defer to.endWriting()
	var err error
	gone, discarded := false, 0
	for buf := make([]byte, s.bufferBytes); err == nil; {
		var n int
		switch n, err = from.Read(buf); {
		case gone: // reading goes on, because from may take nothing until its own write has returned
			if discarded += n; discarded > maxDiscard {
				s.abort()
			}
		case n > 0:
			if _, err := to.Write(buf[:n]); err != nil {
				gone = true
				to.refuses.Store(true)
				s.broken <- to
				to.endWriting()
			}
		}
	}
	if errors.Is(err, io.EOF) {
		// The writes of the peer succeed while they are discarded, so only a reset can tell it of that.
		if !gone && (from != s.guest || !from.refuses.Load()) {
			_ = to.CloseWrite() // no byte is lost if it fails, and the opposite direction finds the reason
		}
		to.endWriting()
		err = from.Wait()
	}
	if err != nil && ctx.Err() == nil {
		from.err = err
		s.broken <- from
	}
}
