package link

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"fermata/nodeagent/fabric/frame"
)

// A Sender has one connection at a time, and makes a new one when that breaks. Its queue is in sender.go.

// run keeps the link connected until ctx ends. Unlike wait.Backoff, it returns to the shortest pause
// when the link was up or somebody wakes it.
func (l *Sender) run(ctx context.Context) {
	defer close(l.ended)
	log := l.cfg.Logger.With("peer", l.cfg.To)
	backoff := l.cfg.MinWait
	refused := ""
	for {
		up, err := l.session(ctx)
		if ctx.Err() != nil {
			return
		}
		if up {
			backoff, refused = l.cfg.MinWait, ""
			log.Warn("link lost, reconnecting", "error", err)
		} else if err.Error() != refused {
			// Log repetitions of the same refusal only once.
			refused = err.Error()
			log.Info("link does not come up, retrying", "error", err)
		}
		select {
		case <-time.After(backoff):
			backoff = min(2*backoff, l.cfg.MaxWait)
		case <-l.awake:
			backoff = l.cfg.MinWait
		case <-ctx.Done():
			return
		}
	}
}

// session runs one connection. up reports whether the peer welcomed it. err is never nil.
func (l *Sender) session(ctx context.Context) (up bool, err error) {
	l.mu.Lock()
	address := l.address
	l.mu.Unlock()
	conn, last, err := l.connect(ctx, address)
	if err != nil {
		return false, err
	}
	defer hangUp(conn)
	release := context.AfterFunc(ctx, func() { hangUp(conn) })
	defer release()
	unwatch := l.cfg.Transport.watch(conn)
	defer unwatch()
	if err := l.resume(conn, address, last); err != nil {
		return false, err
	}
	defer l.suspend()

	var acks sync.WaitGroup
	dead := make(chan struct{})
	var ackErr error
	acks.Go(func() {
		defer close(dead)
		ackErr = l.readAcks(conn)
		hangUp(conn) // interrupts a blocked write
	})
	err = l.writeRecords(ctx, conn, dead)
	hangUp(conn)
	acks.Wait()
	return true, errors.Join(err, ackErr)
}

// connect dials the peer at address and exchanges hellos. last is the sequence number of the last
// record that the peer has processed.
func (l *Sender) connect(ctx context.Context, address string) (_ net.Conn, last uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	l.mu.Lock()
	h := l.cfg.Hello
	h.First, h.Fresh = l.first, l.fresh
	l.mu.Unlock()
	conn, err := l.cfg.Transport.dial(ctx, l.cfg.To, address)
	if err != nil {
		return nil, 0, err
	}
	// The function may still run when connect returns, so conn must not change.
	release := context.AfterFunc(ctx, func() { hangUp(conn) })
	welcome, err := exchange(conn, h)
	if err == nil {
		l.mu.Lock()
		l.signs = welcome.reason == wantsSigned
		l.mu.Unlock()
		err = l.readHeld(conn)
	}
	if !release() {
		err = errors.Join(err, context.Cause(ctx))
	}
	if err != nil {
		hangUp(conn)
		return nil, 0, err
	}
	return conn, welcome.last, nil
}

// exchange sends h and reads the reply.
func exchange(conn net.Conn, h Hello) (reply, error) {
	if _, err := conn.Write(h.encode()); err != nil {
		return reply{}, fmt.Errorf("send hello: %w", err)
	}
	re, err := readReply(conn)
	switch {
	case err != nil:
		return reply{}, err
	case re.status != Welcome:
		return reply{}, fmt.Errorf("node %s answered %s: %s", re.from, re.status, re.reason)
	case re.from != h.To:
		return reply{}, fmt.Errorf("node %s answered instead of node %s", re.from, h.To)
	}
	return re, nil
}

// readHeld reads the flows that the peer wants held back, which follow its welcome. The sender must
// know them before resume makes room in the queue.
func (l *Sender) readHeld(conn net.Conn) error {
	rec, err := readRecord(conn)
	if err != nil {
		return err
	}
	if rec.kind != recordHold {
		return fmt.Errorf("got a %s after the welcome, want a hold: %w", rec.kind, frame.ErrMalformed)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = rec.flows()
	return nil
}

// resume makes conn the link's connection, on which all records after last will be sent.
func (l *Sender) resume(conn net.Conn, address string, last uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return frame.ErrClosed
	}
	if l.address != address {
		return fmt.Errorf("peer has moved from %s to %s", address, l.address)
	}
	l.sent = l.queue.Len() // the peer may have processed any of them
	if err := l.acknowledge(last); err != nil {
		return fmt.Errorf("resume link: %w", err)
	}
	l.sent = 0
	l.conn = conn
	l.connected = true
	l.connects++
	return nil
}

// suspend records that the link has no connection.
func (l *Sender) suspend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conn, l.connected, l.idle = nil, false, nil
}

// writeRecords sends queued records until the connection or ctx ends.
func (l *Sender) writeRecords(ctx context.Context, conn net.Conn, dead <-chan struct{}) error {
	out := newOutbox(conn)
	l.mu.Lock()
	out.signs = l.signs
	l.mu.Unlock()
	for {
		batch, more := l.unsent(out)
		if more == nil {
			if err := out.send(batch); err != nil {
				return err
			}
			l.rest(out)
			continue
		}
		select {
		case <-more:
		case <-dead:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// unsent takes out back from SendAll, and returns the next records for it. There may be none
// if out has to complete a write. If there is nothing to do, unsent returns a channel that is closed
// when there may be.
func (l *Sender) unsent(out *outbox) ([]queued, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lent || l.idle == out && l.sent == l.queue.Len() {
		return nil, l.more.Wait()
	}
	l.idle = nil
	return l.takeUnsent(), nil
}

// rest offers out, which has sent everything that it was given, to SendAll.
func (l *Sender) rest(out *outbox) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.idle = out
	l.written()
}

// takeUnsent returns the next records, and counts them as sent. They are valid until written is called.
//
// Preconditions: mu is held, and the caller has the outbox.
func (l *Sender) takeUnsent() []queued {
	l.written() // the last connection may have failed
	for bytes := 0; l.sent < l.queue.Len() && len(l.writing) < sendBatch && bytes < sendBytes; l.sent++ {
		r := *l.queue.At(l.sent)
		l.writing, bytes = append(l.writing, r), bytes+len(r.payload())
	}
	l.fresh = max(l.fresh, l.first+uint64(l.sent))
	return l.writing
}

// written notes that the outbox no longer reads any record.
//
// Preconditions: mu is held.
func (l *Sender) written() {
	clear(l.writing)
	l.writing = l.writing[:0]
}

// readAcks drops the records that the peer acknowledges and updates the flows that it wants held
// back, until the connection ends.
func (l *Sender) readAcks(conn net.Conn) error {
	r := bufio.NewReaderSize(conn, 64*recordHeader)
	for {
		rec, err := readRecord(r)
		if err != nil {
			return err
		}
		l.mu.Lock()
		switch rec.kind {
		case recordAck:
			err = l.acknowledge(rec.sequence)
		case recordHold:
			l.held = rec.flows()
			l.room.Raise()
		default:
			err = fmt.Errorf("got a %s, want an ack or a hold: %w", rec.kind, frame.ErrMalformed)
		}
		l.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// acknowledge drops every record up to and including last.
//
// Preconditions: mu is held.
func (l *Sender) acknowledge(last uint64) error {
	if l.closed {
		return frame.ErrClosed
	}
	if last+1 < l.first || last >= l.first+uint64(l.sent) {
		return fmt.Errorf("ack of record %d, but only records %d to %d are in flight: %w",
			last, l.first, l.first+uint64(l.sent)-1, frame.ErrMalformed)
	}
	for l.first <= last {
		// An acknowledgement may overtake the write: it may be for an earlier connection, or come from a faulty peer.
		if r := l.queue.PopFront(); len(l.writing) == 0 || r.sequence < l.writing[0].sequence {
			l.buffers.Put(r.buffer)
		}
		l.first++
		l.sent--
	}
	l.room.Raise()
	return nil
}
