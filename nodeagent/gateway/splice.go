package gateway

import (
	"context"
	"errors"
	"io"
	"sync"

	"fermata/internal/tcpend"
)

// spliceBytes is the buffer for each direction of a connection.
const spliceBytes = 32 << 10

// end is one of the two connections that splice joins. Read returns io.EOF only at an ordinary end. Close resets the
// connection, unless it has ended in that way.
type end interface {
	stream
	// Flush returns when a reset would lose nothing that was written, or ctx ends.
	Flush(ctx context.Context)
}

// unbuffered is an end on a Unix socket, whose writes go straight into the queue of its peer.
type unbuffered struct{ stream }

func (unbuffered) Flush(context.Context) {}

func endOf(s stream) end {
	if e, is := s.(end); is {
		return e
	}
	return unbuffered{s}
}

// splice copies both ways, and closes the ends. If one breaks, the other gets what had arrived from it, and then a
// reset. If ctx ends, both are reset at once.
//
// Nobody reads from an end after its io.EOF, so a reset that follows is passed on at the next write. To the other end,
// that looks like a peer that has closed its socket.
func splice(ctx context.Context, a, b end) {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	closeBoth := sync.OnceFunc(func() { _, _ = a.Close(), b.Close() }) // there is nobody to tell
	defer closeBoth()
	context.AfterFunc(ctx, closeBoth)
	pass := func(to, from end, done chan<- struct{}, opposite <-chan struct{}) {
		broken := carry(to, from)
		close(done)
		if broken == nil {
			return
		}
		defer abort()
		grace, cancel := context.WithTimeout(ctx, tcpend.Grace)
		defer cancel()
		if broken == from {
			to.Flush(grace)
			return
		}
		select {
		case <-opposite: // it has passed on the last words of to
			from.Flush(grace)
		case <-grace.Done():
		}
	}
	fromA, fromB := make(chan struct{}), make(chan struct{})
	var back sync.WaitGroup
	back.Go(func() { pass(a, b, fromB, fromA) })
	pass(b, a, fromA, fromB)
	back.Wait()
}

// carry copies one direction with its ordinary end. It returns the end that has failed, or nil.
func carry(to, from end) (broken end) {
	for buf := make([]byte, spliceBytes); ; {
		n, err := from.Read(buf)
		if n > 0 {
			if _, err := to.Write(buf[:n]); err != nil {
				return to
			}
		}
		if errors.Is(err, io.EOF) {
			_ = to.CloseWrite() // no byte is lost if it fails, and the opposite direction finds the reason
			return nil
		}
		if err != nil {
			return from
		}
	}
}
