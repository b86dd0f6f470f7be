// Package link carries the frames and markers of a cluster from one node to another, each
// exactly once and in order, even if connections break. A Sender keeps records until its peer
// has acknowledged them. A Receiver remembers the last record that it has processed. record.go
// and hello.go show the format.
package link

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/internal/buffer"
)

const (
	// minBackoff and maxBackoff bound the delay between attempts to reach a peer. The
	// first retry after a reset comes soon, because a marker may be waiting. Later ones
	// come more slowly, so as not to flood a dead node.
	minBackoff = 5 * time.Millisecond
	maxBackoff = time.Second
	// handshakeTimeout bounds dialling, TLS and the hello exchange together.
	handshakeTimeout = 10 * time.Second
	// linkBuffer bounds what is read from a peer that was turned away.
	linkBuffer = 64 << 10
	// sendBatch and sendBytes bound the records for one write. The last of them may exceed sendBytes.
	sendBatch = 512
	sendBytes = 128 << 10
)

// Config configures a Sender.
type Config struct {
	// Hello identifies the link. The sender sets First and Fresh.
	Hello
	Address string // the peer's address
	Epoch   uint64 // epoch of the last cut that the whole node has passed

	// Room returns how many bytes may be queued for the peer, and whether a cut is open or
	// drains. During a cut, the queue accepts frames even if the peer wants them held back.
	Room   func() (bytes int, cutting bool)
	Memory *frame.Memory

	Transport *Transport
	Logger    hclog.Logger // names the cluster

	// MinWait and MaxWait bound the delay between attempts to reach the peer; 0 selects
	// minBackoff and maxBackoff.
	MinWait, MaxWait time.Duration
}

// Sender is the sending side of the link to one peer.
//
// Each cluster has its own links, so that a cluster whose guests do not take frames holds up no
// other cluster.
type Sender struct {
	cfg    Config             // immutable
	cancel context.CancelFunc // ends run
	ended  chan struct{}      // closed by run
	awake  chan struct{}      // holds a token after the peer has shown that it is reachable

	mu        sync.Mutex
	address   string              // guarded by mu
	conn      net.Conn            // guarded by mu; the present connection
	connected bool                // guarded by mu; the peer has welcomed conn
	connects  uint64              // guarded by mu; number of welcomed connections so far
	marked    uint64              // guarded by mu; epoch of the last marker
	queue     frame.Queue[queued] // guarded by mu; unacknowledged records, oldest first
	first     uint64              // guarded by mu; sequence number of the queue's first record
	sent      int                 // guarded by mu; how many records of queue were sent on conn
	fresh     uint64              // guarded by mu; lowest sequence number never sent on any connection
	closed    bool                // guarded by mu
	signs     bool                // guarded by mu; the peer's last welcome has asked for signed records
	held      map[frame.Flow]bool // guarded by mu; flows that the peer wants held back
	room      frame.Signal        // guarded by mu; raised when the queue may take more
	more      frame.Signal        // guarded by mu; raised when there are more records to send
	// idle is the outbox of conn while it has sent everything and nobody uses it. SendAll borrows it,
	// and lent is true meanwhile. Both are guarded by mu.
	idle *outbox
	lent bool
	// writing are the records that the user of the outbox reads without holding mu. Only that user changes it, under mu.
	writing []queued

	buffers buffer.Pool
}

// queued is a record that waits for its acknowledgement.
type queued struct {
	kind           recordType
	sequence       uint64
	epoch, network uint64
	buffer         *buffer.Buffer // the encoded record
}

// record returns the record as it is encoded.
func (q queued) record() record {
	return record{
		kind: q.kind, sequence: q.sequence, epoch: q.epoch, network: q.network, payload: q.buffer.Bytes[recordHeader:],
	}
}

// payload returns the bytes of the frame, without a signature.
func (q queued) payload() []byte {
	if q.kind == recordSigned {
		return q.record().frame().Data
	}
	return q.buffer.Bytes[recordHeader:]
}

// Cost returns the memory that the record occupies in a queue, in bytes.
func (q queued) Cost() int { return frame.Cost(q.payload()) }

// NewSender returns a link that starts to connect to its peer. The caller must close it.
func NewSender(cfg Config) *Sender {
	s, ctx := newSender(cfg)
	go s.run(ctx)
	return s
}

func newSender(cfg Config) (*Sender, context.Context) {
	if cfg.MinWait == 0 {
		cfg.MinWait = minBackoff
	}
	if cfg.MaxWait == 0 {
		cfg.MaxWait = maxBackoff
	}
	ctx, cancel := context.WithCancel(context.Background())
	return &Sender{
		cfg: cfg, cancel: cancel, ended: make(chan struct{}), awake: make(chan struct{}, 1),
		address: cfg.Address, marked: cfg.Epoch, first: 1, fresh: 1, queue: frame.NewQueue[queued](cfg.Memory),
	}, ctx
}

// SendFrame queues a frame for the peer. It blocks while the queue is full or the peer holds the
// frame's flow back. It returns false if it dropped the frame because stop or the link was closed.
func (l *Sender) SendFrame(network uint64, fr frame.Frame, stop <-chan struct{}) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.more.Raise()
	return l.awaitRoom(network, fr, stop) && l.accept(network, fr)
}

// SendAlone is SendAll for one frame.
func (l *Sender) SendAlone(network uint64, fr frame.Frame, stop <-chan struct{}) bool {
	return l.SendAll(network, []frame.Frame{fr}, stop) == 1
}

// SendAll is SendFrame for several frames, and returns how many it has not dropped. While the connection keeps up, the
// caller's goroutine writes them itself. That wakes no other, and finds their bytes in the processor's cache.
func (l *Sender) SendAll(network uint64, frames []frame.Frame, stop <-chan struct{}) (sent int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes := 0
	for _, fr := range frames {
		if !l.awaitRoom(network, fr, stop) || !l.accept(network, fr) {
			break
		}
		sent++
		if bytes += len(fr.Data); bytes >= sendBytes {
			l.writeAtOnce()
			bytes = 0
		}
	}
	l.writeAtOnce()
	return sent
}

// awaitRoom waits until the queue takes fr. It returns false if stop was closed first. It releases mu while it waits.
//
// Preconditions: mu is held.
func (l *Sender) awaitRoom(network uint64, fr frame.Frame, stop <-chan struct{}) bool {
	for open := true; !l.hasRoom(network, fr); {
		if l.sent < l.queue.Len() {
			l.more.Raise() // the caller's earlier frames must not wait with it
		}
		room := l.room.Wait()
		l.mu.Unlock()
		select {
		case <-room:
		case <-stop:
			open = false
		}
		if l.mu.Lock(); !open {
			return false
		}
	}
	return true
}

// writeAtOnce writes the next records if the outbox is idle, without waiting for the connection. It leaves the rest to
// the link's goroutine. It releases mu while it writes.
//
// Preconditions: mu is held.
func (l *Sender) writeAtOnce() {
	if l.lent || l.sent == l.queue.Len() { // whoever has borrowed the outbox looks at the queue afterwards
		return
	}
	out := l.idle
	if out == nil {
		l.more.Raise()
		return
	}
	l.lent = true
	records := l.takeUnsent()
	l.mu.Unlock()
	whole := out.trySend(records)
	l.mu.Lock()
	l.lent = false
	l.written()
	if !whole {
		l.idle = nil
	}
	if l.idle != out || l.sent < l.queue.Len() {
		l.more.Raise()
	}
}

// Offer is SendFrame for a frame from outside the cluster, which never waits. It also returns false
// if there is no room.
func (l *Sender) Offer(network uint64, fr frame.Frame) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.more.Raise()
	return l.hasRoom(network, fr) && l.accept(network, fr)
}

// accept queues a frame unless the link is closed. The caller must see to it that it is written.
//
// Preconditions: mu is held.
func (l *Sender) accept(network uint64, fr frame.Frame) bool {
	if l.closed {
		return false
	}
	if fr.Epoch == frame.Colourless {
		fr.Epoch = l.marked
	}
	l.push(recordOf(network, fr))
	return true
}

// recordOf signs a frame if the peer could not tell its sender otherwise.
func recordOf(network uint64, fr frame.Frame) record {
	r := record{kind: recordFrame, network: network, epoch: fr.Epoch, payload: fr.Data}
	if fr.Sender != (frame.MAC{}) && fr.Sender != frame.Source(fr.Data) {
		r.kind, r.payload = recordSigned, slices.Concat(fr.Data, fr.Sender[:])
	}
	return r
}

// hasRoom reports whether the queue takes fr now.
//
// Preconditions: mu is held.
func (l *Sender) hasRoom(network uint64, fr frame.Frame) bool {
	if l.closed {
		return true
	}
	limit, cutting := l.cfg.Room()
	// The peer may know the station to which this node floods.
	direct := frame.Flow{Network: network, To: frame.Destination(fr.Data)}
	if !cutting && (l.held[fr.Flow(network)] || l.held[direct]) {
		return false
	}
	return l.queue.Len() == 0 || l.queue.Bytes()+fr.Cost() <= limit
}

// SendMarker queues a marker, after which no frame of an older epoch follows. It never blocks.
func (l *Sender) SendMarker(epoch uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.marked >= epoch {
		return
	}
	l.marked = epoch
	l.push(record{kind: recordMarker, epoch: epoch})
	l.more.Raise()
}

// push numbers r and appends a copy to the queue.
//
// Preconditions: mu is held.
func (l *Sender) push(r record) {
	r.sequence = l.first + uint64(l.queue.Len())
	b, header := l.buffers.Get(recordHeader+len(r.payload)), r.header()
	copy(b.Bytes, header[:])
	copy(b.Bytes[recordHeader:], r.payload)
	l.queue.PushBack(queued{kind: r.kind, sequence: r.sequence, epoch: r.epoch, network: r.network, buffer: b})
}

// SetAddress moves the link to a new address of its peer.
func (l *Sender) SetAddress(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.address == address {
		return
	}
	l.address = address
	if l.conn != nil {
		hangUp(l.conn) // run dials the new address
	}
}

// Relax wakes all senders that wait for room, because the limit may have changed.
func (l *Sender) Relax() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.room.Raise()
}

// Wake makes a link that is down retry at once. It is called when the peer has dialled this
// node and is therefore reachable. Otherwise, the first frames of a cluster whose nodes start
// one after the other could wait for maxBackoff.
func (l *Sender) Wake() {
	select {
	case l.awake <- struct{}{}:
	default: // a token is there already
	}
}

// Close ends the link and drops its queue. When all goroutines of the link have ended, it
// returns the number of dropped frames. Closing again drops none.
func (l *Sender) Close() (lost uint64) {
	l.mu.Lock()
	l.closed = true
	for i := range l.queue.Len() {
		if l.queue.At(i).kind.isFrame() {
			lost++
		}
	}
	l.queue.Clear()
	l.sent = 0
	l.room.Raise()
	l.more.Raise()
	l.mu.Unlock()
	l.cancel()
	<-l.ended
	return lost
}

// Stats is the state of the link to one peer.
type Stats struct {
	Node         string
	Connected    bool
	Connects     uint64 // connections established so far; more than 1 means that the link was resumed
	Waiting      uint64 // records not acknowledged yet
	WaitingBytes uint64 // memory of these records
}

// Stats returns the state of the link.
func (l *Sender) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Stats{
		Node:         l.cfg.To,
		Connected:    l.connected,
		Connects:     l.connects,
		Waiting:      uint64(l.queue.Len()),
		WaitingBytes: uint64(l.queue.Bytes()),
	}
}
