package link

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"fermata/nodeagent/fabric/frame"
)

const (
	// ackEvery is the largest number of records for one acknowledgement. It is far below
	// the capacity of a link, because a sender whose queue is full waits for it.
	ackEvery = 128
	// ackBytes is the largest cost of the records for one acknowledgement.
	ackBytes = 512 << 10
	// ackDelay is how long the acknowledgement of a few frames may wait for that of more. One for each
	// frame would wake a goroutine on both nodes, just when the guest needs a processor to answer.
	ackDelay = 10 * time.Millisecond
	// keptLinks is the number of links that are remembered for each peer. Two would be
	// enough: the present one, and its predecessor, whose last connection may still
	// arrive.
	keptLinks = 4
)

// Caller is a connection from another node, with the hello that it has sent.
type Caller struct {
	Hello
	Name string // the node's name in its certificate; empty on bare TCP
	conn net.Conn
	node string // this node

	transport *Transport
}

// Accept authenticates the node at the other end of a connection and reads its hello.
func (t *Transport) Accept(ctx context.Context, raw net.Conn) (*Caller, error) {
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	conn, name, err := t.accepted(ctx, raw)
	if err != nil {
		return nil, err
	}
	h, err := readHello(conn)
	if err != nil {
		return nil, err
	}
	return &Caller{Hello: h, Name: name, conn: conn, node: t.Node, transport: t}, nil
}

// TurnAway refuses the connection and waits until the peer has closed it. If this node closed it
// with unread bytes, TCP would reset the connection, and the peer could miss the reply.
func (c *Caller) TurnAway(s Status, reason string) {
	if _, err := c.conn.Write(reply{status: s, from: c.node, reason: reason}.encode()); err == nil {
		_, _ = io.Copy(io.Discard, io.LimitReader(c.conn, linkBuffer))
	}
}

// Cluster handles the records that a Receiver receives.
type Cluster interface {
	// TakeFrame delivers a frame, and may keep its bytes. It may block. An error ends the connection.
	TakeFrame(from *Receiver, network uint64, fr frame.Frame) error
	// TakeMarker is called when the peer will send no more frames of epochs before epoch.
	TakeMarker(from *Receiver, epoch uint64) error
	// GiveUp is called with the number of records that the peer does not send again,
	// because an earlier process of this node may have delivered them.
	GiveUp(from *Receiver, records uint64)
}

// Borrower is a Cluster that saves a Receiver a copy of each frame.
type Borrower interface {
	// BorrowFrames replaces TakeFrame, for frames of one network, in order. It may change the elements of the slice.
	// It must not use their bytes after it returns.
	BorrowFrames(from *Receiver, network uint64, frames []frame.Frame) error
}

// Receiver is the receiving side of the link from one peer.
type Receiver struct {
	Node    string          // immutable; the peer
	cluster Cluster         // immutable
	ended   <-chan struct{} // immutable; closed when the cluster ends

	// Window is the cost of the frames that the peer keeps until they are acknowledged. Acknowledgements
	// for a small part of it are delayed; with 0, none is. It must be set before Receive is called.
	Window int

	// turn holds at most one token. The goroutine that has put it there processes the
	// peer's records. A new connection waits until the previous one has finished its
	// record, so that no frame is delivered to some ports twice. It is not a semaphore,
	// because Receive also waits for ended.
	turn chan struct{}

	links []progress    // the peer's remembered links, the present one last; owned by the holder of turn
	run   []frame.Frame // for BorrowFrames; owned by the holder of turn

	mu          sync.Mutex
	conn        net.Conn           // guarded by mu; the newest connection
	held        map[frame.Flow]int // guarded by mu; flows that the peer must hold back, with the number of cards that need it
	heldChanged bool               // guarded by mu; the peer must be sent held
	processed   uint64             // guarded by mu; record that must be acknowledged; 0: none
	due         chan struct{}      // holds a token when the peer must be sent an answer
}

// progress remembers how far one link of the peer has come.
type progress struct {
	incarnation string
	number      uint64
	last        uint64 // last sequence number processed
}

// NewReceiver returns the receiving side of a link, without a connection.
func NewReceiver(node string, c Cluster, ended <-chan struct{}) *Receiver {
	return &Receiver{
		Node: node, cluster: c, ended: ended,
		turn: make(chan struct{}, 1), held: map[frame.Flow]int{}, due: make(chan struct{}, 1),
	}
}

// Enter makes a caller's connection the present one and ends the previous one.
func (r *Receiver) Enter(c *Caller) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn != nil {
		hangUp(r.conn)
	}
	r.conn = c.conn
}

// HangUp ends the present connection. The peer may connect again.
func (r *Receiver) HangUp() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn != nil {
		hangUp(r.conn)
	}
}

// leave undoes Enter.
func (r *Receiver) leave(c *Caller) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn == c.conn {
		r.conn = nil
	}
}

func (r *Receiver) isPresent(c *Caller) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conn == c.conn
}

// resume makes the link of h the present one and returns how far it has come. doubtful is the
// number of records that the peer does not send again, because an earlier process of this node
// may have delivered them.
//
// Preconditions: the caller holds turn.
func (r *Receiver) resume(h Hello) (_ *progress, doubtful uint64) {
	i := slices.IndexFunc(r.links, func(l progress) bool {
		return l.incarnation == h.Incarnation && l.number == h.Number
	})
	l := progress{incarnation: h.Incarnation, number: h.Number, last: h.Fresh - 1}
	doubtful = h.Fresh - h.First
	if i >= 0 {
		doubtful = 0
		l = r.links[i]
		r.links = slices.Delete(r.links, i, i+1)
	}
	if len(r.links) == keptLinks {
		r.links = slices.Delete(r.links, 0, 1)
	}
	r.links = append(r.links, l)
	return &r.links[len(r.links)-1], doubtful
}

// Hold asks the peer to hold back a flow for a card, or to resume it for that card. The peer resumes
// it when no card needs it to be held any more. Hold does not block.
func (r *Receiver) Hold(f frame.Flow, hold bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.held[f]
	if hold {
		r.held[f] = before + 1
	} else if before > 1 {
		r.held[f] = before - 1
	} else {
		delete(r.held, f)
	}
	if (before > 0) == (r.held[f] > 0) {
		return
	}
	r.heldChanged = true
	r.wakeAnswerer()
}

// acknowledge arranges for the peer to be sent the sequence number of the last record processed: at once if
// that is urgent, and otherwise when the timer late fires.
func (r *Receiver) acknowledge(last uint64, urgent bool, late *time.Timer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if urgent {
		r.wakeAnswerer()
	} else if r.processed == 0 {
		late.Reset(ackDelay)
	}
	r.processed = last
}

func (r *Receiver) wakeAnswerer() {
	select {
	case r.due <- struct{}{}:
	default: // a token is there already
	}
}

// sendAnswers sends the peer acknowledgements and the flows that it must hold back, until the
// connection fails or stop is closed.
func (r *Receiver) sendAnswers(conn net.Conn, stop <-chan struct{}) {
	for {
		select {
		case <-r.due:
		case <-stop:
			return
		}
		answer := r.nextAnswer()
		if len(answer) == 0 {
			continue
		}
		if _, err := conn.Write(answer); err != nil {
			hangUp(conn) // readRecords returns the error
			return
		}
	}
}

// nextAnswer encodes the records that the peer must be sent now. An acknowledgement makes the peer
// send more. The flows that it must hold back therefore come first. Otherwise, more frames for a slow
// guest could arrive than its queue takes, and they would hold up the whole link.
func (r *Receiver) nextAnswer() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	var b bytes.Buffer
	if r.heldChanged {
		_ = writeRecord(&b, holdRecord(r.held))
	}
	if r.processed > 0 {
		_ = writeRecord(&b, record{kind: recordAck, sequence: r.processed})
	}
	r.heldChanged, r.processed = false, 0
	return b.Bytes()
}

// firstAnswer is nextAnswer for a new connection. The peer may have missed the last change of the
// flows that it must hold back.
func (r *Receiver) firstAnswer() []byte {
	r.mu.Lock()
	r.heldChanged, r.processed = true, 0
	r.mu.Unlock()
	return r.nextAnswer()
}

// Receive processes the records of one connection until it, the cluster or ctx ends.
//
// Preconditions: Enter was called with c.
func (r *Receiver) Receive(ctx context.Context, c *Caller) error {
	defer r.leave(c)
	unwatch := c.transport.watch(c.conn)
	defer unwatch()
	select { // a semaphore could not wait for the end of the cluster as well
	case r.turn <- struct{}{}:
	case <-r.ended:
		return frame.ErrClosed
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(handshakeTimeout):
		return errors.New("the previous connection is still busy")
	}
	defer func() { <-r.turn }()
	if !r.isPresent(c) {
		return errors.New("replaced by a newer connection")
	}
	l, doubtful := r.resume(c.Hello)
	if doubtful > 0 {
		r.cluster.GiveUp(r, doubtful)
	}
	welcome := reply{status: Welcome, last: l.last, from: c.node, reason: wantsSigned}
	if _, err := c.conn.Write(append(welcome.encode(), r.firstAnswer()...)); err != nil {
		return fmt.Errorf("send welcome: %w", err)
	}
	if err := c.conn.SetDeadline(time.Time{}); err != nil {
		return fmt.Errorf("clear deadline: %w", err)
	}
	stop := make(chan struct{})
	var answerer sync.WaitGroup
	answerer.Go(func() { r.sendAnswers(c.conn, stop) })
	defer answerer.Wait()
	defer hangUp(c.conn) // interrupts a blocked write
	defer close(stop)
	return r.readRecords(c.conn, l)
}

// readRecords first delivers each record, then counts it as processed, and then acknowledges it.
// The connection may end between any two of these steps.
//
// Preconditions: the caller holds turn.
func (r *Receiver) readRecords(conn net.Conn, l *progress) error {
	in := newInbox(conn)
	late := time.AfterFunc(ackDelay, r.wakeAnswerer)
	defer late.Stop()
	records, bytes := 0, 0 // since the last urgent acknowledgement
	for {
		batch, err := in.next()
		if err != nil {
			return err
		}
		marked := false
		for _, rec := range batch {
			records, bytes, marked = records+1, bytes+rec.Cost(), marked || rec.kind == recordMarker
		}
		for len(batch) > 0 {
			n, err := r.process(batch, l.last+1)
			if err != nil {
				return err
			}
			l.last, batch = l.last+uint64(n), batch[n:]
		}
		urgent := records >= ackEvery || bytes >= min(ackBytes, r.Window/8) || marked
		if urgent {
			records, bytes = 0, 0
		}
		r.acknowledge(l.last, urgent, late)
	}
}

// process delivers the first of some records, whose number must be sequence, and perhaps frames that follow it. It
// returns how many it has delivered.
//
// Preconditions: the caller holds turn.
func (r *Receiver) process(records []record, sequence uint64) (int, error) {
	first := records[0]
	borrower, borrows := r.cluster.(Borrower)
	switch {
	case first.sequence != sequence:
		return 0, fmt.Errorf("%s %d after record %d: %w", first.kind, first.sequence, sequence-1, frame.ErrMalformed)
	case first.kind == recordMarker:
		return 1, r.cluster.TakeMarker(r, first.epoch)
	case first.kind.isNote():
		return 1, r.takeNote(first)
	case !first.kind.isFrame():
		return 0, fmt.Errorf("got a %s, want a frame or a marker: %w", first.kind, frame.ErrMalformed)
	case !borrows:
		return 1, r.cluster.TakeFrame(r, first.network, first.frame().Clone())
	}
	r.run = r.run[:0]
	for i, rec := range records {
		if !rec.kind.isFrame() || rec.network != first.network || rec.sequence != sequence+uint64(i) {
			break
		}
		r.run = append(r.run, rec.frame())
	}
	return len(r.run), borrower.BorrowFrames(r, first.network, r.run)
}
