// Package port is the switch's side of a guest's network card: the socket pair to QEMU, the
// gate, the queue behind it, and the card's part in a cut.
//
// A Port has two goroutines. The reader passes the frames that the guest sends to the network.
// The writer sends queued frames to the guest. A frame for a guest whose queue is empty needs
// neither the queue nor the writer: the sender's reader writes it directly to the guest's socket.
package port

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/internal/buffer"
)

// Key identifies a NIC within its cluster.
type Key struct {
	Guest string
	NIC   string
}

func (k Key) String() string { return k.Guest + "/" + k.NIC }

// Config configures a Port.
type Config struct {
	Key
	MAC       frame.MAC
	Network   string // the network's name
	NetworkID uint64 // see link.NetworkID

	// FabricEnd and GuestEnd come from NewPair. The port owns both from Start on.
	FabricEnd *os.File
	GuestEnd  *os.File
	// Card replaces them on a network with the transport kernel. Bypassed then gets the guest's frames that the kernel
	// has copied for a trace. It must neither block nor keep their bytes.
	Card     *kernelnet.Card
	Bypassed func(from *Port, epoch uint64, data []byte)

	Gated bool   // start with the gate closed
	Epoch uint64 // the guest's initial colour

	// Ready is closed when Switch may be called. Until then, the guest's frames stay in its
	// socket. If it is nil, they are switched at once.
	Ready <-chan struct{}
	// Switch forwards frames of the guest, in order. It may block, and keep their bytes.
	Switch func(from *Port, frames []frame.Frame)
	// Borrow, if set, replaces Switch. It must not use the frames' bytes after it returns, which saves a copy.
	Borrow func(from *Port, frames []frame.Frame)
	// Detached is called once, when the port has ended.
	Detached func(*Port)
	// Relax, if set, wakes all senders that wait for room in the cluster's queues.
	Relax func()
	// Struck, if set, learns what faults do to frames for the guest. It must neither block nor keep their bytes.
	Struck func(to *Port, hit impair.Hit)

	Cut      *OpenCut      // the cluster's
	Faults   *impair.Table // the cluster's; nil: there are none
	Limits   *Limits
	Memory   *frame.Memory
	Sentinel Sentinel
	Logger   hclog.Logger // names the cluster
}

// Limits are shared by all ports of a switch.
type Limits struct {
	QueueBytes int           // bound on the frames queued for an open NIC, and on the flooded frames beside them
	HoldBytes  int           // bound on the frames queued for a gated NIC
	LinkBytes  int           // bound on the frames that a link keeps
	StallTime  time.Duration // how long a guest may take no frames while it holds up others
}

// OpenCut describes the cluster's open cut to its ports. The zero value means that no cut is
// open.
type OpenCut struct {
	Epoch    atomic.Uint64 // 0: no cut is open
	Patience atomic.Int64  // a time.Duration: how long early frames wait for a guest to pass the cut
	Draining atomic.Int32  // number of guests whose egress is being drained; while there are any, queues have no limit
	Stopping atomic.Int32  // number of cards between Drain and PassCut; while there are any, all queues take HoldBytes
}

// phase determines what a port does with frames for its guest. Gate and Ungate switch between
// open and gated. Detach is final.
type phase uint8

const (
	open     phase = iota // frames enter the guest's socket
	gated                 // frames are queued; none enters the socket
	detached              // frames are dropped
)

// Port is one guest NIC on the switch.
//
// Concurrency: safe for use by several goroutines. Only one at a time may call the steps of
// a cut (Gate, Drain, Reclaim, Ungate).
type Port struct {
	cfg    Config // immutable
	medium medium // immutable
	wire   *wire  // immutable; only if medium is sockets

	done     chan struct{}  // closed when Detach begins
	workers  sync.WaitGroup // reader and writer
	detach   sync.Once
	closeErr error // written inside detach

	readerEnded chan struct{} // closed by the reader
	busy        atomic.Bool   // the reader has, or may have, a frame that is not switched yet
	taken       atomic.Uint64 // sum of the charges of all frames that the reader has read

	// epoch is the guest's colour, which marks the frames that it sends: the epoch of the
	// last cut that the guest has passed. It changes under mu, while the guest is stopped
	// and all frames that it has sent are switched.
	epoch atomic.Uint64

	// Counters may also be updated by the rest of the switch.
	Counters Counters

	buffers buffer.Pool // for entries

	mu      sync.Mutex
	settled sync.Cond          // on mu; signals the writer and Gate that queue, phase or writing changed
	phase   phase              // guarded by mu
	queue   frame.Queue[entry] // guarded by mu; frames for the guest, oldest first
	room    frame.Signal       // guarded by mu; raised when the queue may take more
	// writing is true while a goroutine uses the guest's socket without holding mu. The
	// writer sends frames at the front of the queue, which must then stay there. sendAtOnce
	// sends, and Reclaim takes back, frames that come before the whole queue. Guarded by mu.
	writing bool
	// stalled is true while the guest takes no frames. stallMark is the number of bytes
	// that it had left unread when the stall was noticed. Both are guarded by mu.
	stalled   bool
	stallMark int
	pace      pace             // guarded by mu
	flooded   int              // guarded by mu; cost of the flooded frames among those that wait for the guest
	held      map[heldFlow]int // guarded by mu; flows that other nodes hold back, with the cost of their frames that came nevertheless
	newest    uint64           // guarded by mu; highest epoch of a frame sent to the guest
	early     early            // guarded by mu
	channel   channel          // guarded by mu
	line      *impair.Line     // guarded by mu; frames that injected faults keep
	alarm     alarm            // guarded by mu
	stopping  stopping         // guarded by mu
}

// New makes a port that does not switch frames yet. The caller must call Start or Discard.
func New(cfg Config) (*Port, error) {
	p := &Port{
		cfg: cfg, done: make(chan struct{}), readerEnded: make(chan struct{}),
		queue: frame.NewQueue[entry](cfg.Memory), early: early{frames: frame.NewQueue[entry](cfg.Memory)},
		held: map[heldFlow]int{},
		line: impair.NewLine(cmp.Or(cfg.Faults, new(impair.Table)), cfg.Memory, cfg.Guest, cfg.Network),
	}
	if cfg.Card != nil {
		p.medium = &taps{port: p, card: cfg.Card, colour: cfg.Epoch}
	} else {
		w, err := newWire(cfg.FabricEnd, cfg.GuestEnd)
		if err != nil {
			return nil, err
		}
		p.wire, p.medium = w, sockets{w, p}
	}
	if cfg.Gated {
		p.phase = gated
	}
	p.settled.L = &p.mu
	p.epoch.Store(cfg.Epoch)
	p.workers.Add(2) // now, because Detach may run as soon as the cluster has the port
	return p, nil
}

// Start begins to switch frames.
func (p *Port) Start() {
	go p.read()
	go p.write()
}

// Discard undoes New. Both ends of the wire stay open.
func (p *Port) Discard() error { return p.medium.unwatch() }

// Key returns the key of the NIC.
func (p *Port) Key() Key { return p.cfg.Key }

// MAC returns the configured address of the NIC.
func (p *Port) MAC() frame.MAC { return p.cfg.MAC }

// Network returns the name of the port's network.
func (p *Port) Network() string { return p.cfg.Network }

// Done returns a channel that is closed when Detach begins.
func (p *Port) Done() <-chan struct{} { return p.done }

// Detach removes the NIC from the switch, drops the frames queued for it and closes both ends
// of its wire. It returns when the port's goroutines have ended. Later calls return the result
// of the first.
func (p *Port) Detach() error {
	p.detach.Do(func() {
		close(p.done)
		p.mu.Lock()
		p.phase = detached
		p.Counters.Closed.Add(uint64(p.queue.Len() + p.early.frames.Len() + p.line.Len()))
		p.endStopping()
		p.clearLine()
		p.queue.Clear()
		p.early.frames.Clear()
		p.flooded = 0
		p.resetChannel(channelIdle)
		p.letGo(func(heldFlow) bool { return true })
		p.room.Raise()
		p.settled.Broadcast()
		p.mu.Unlock()
		p.closeErr = p.medium.close()
		p.workers.Wait()
		p.cfg.Detached(p) // last, because the network learns addresses from the reader's frames
	})
	return p.closeErr
}

// read switches the frames that the guest sends until Detach or StopReading is called.
func (p *Port) read() {
	defer p.workers.Done()
	defer close(p.readerEnded)
	if p.cfg.Ready != nil {
		select {
		case <-p.cfg.Ready:
		case <-p.done:
			return
		}
	}
	p.medium.read()
}

func (p *Port) readSocket() {
	in, buffers := newInBatch()
	receive := p.wire.receiver(&in, p.busy.Store)
	frames := make([]frame.Frame, 0, batchSize)
	for {
		n, err := receive()
		if err != nil {
			p.busy.Store(false)
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				p.ended("receive from guest", err)
			}
			return
		}
		p.Counters.Received.Add(uint64(n))
		// The guest's colour changes only while all of its frames are switched.
		epoch := p.epoch.Load()
		frames = frames[:0]
		for i := range n {
			p.taken.Add(charge(int(in.headers[i].length)))
			switch data := buffers[i][:in.headers[i].length]; {
			case len(data) < frame.Min:
				p.Counters.Runt.Add(1)
			case len(data) > frame.Max:
				p.Counters.Giant.Add(1)
			case p.cfg.Sentinel.is(data):
				// A guest that bridges two NICs forwarded it. It has served its purpose.
			default:
				frames = append(frames, frame.Frame{Data: data, Epoch: epoch, Sender: p.cfg.MAC})
			}
		}
		p.pass(frames)
	}
}

// pass gives the network frames that are in the reader's buffers.
func (p *Port) pass(frames []frame.Frame) {
	if p.cfg.Borrow == nil {
		for i := range frames {
			frames[i] = frames[i].Clone()
		}
		p.cfg.Switch(p, frames)
		return
	}
	p.cfg.Borrow(p, frames)
	for _, fr := range frames {
		buffer.Poison(fr.Data)
	}
}

// ended logs the end of a worker unless Detach caused it.
func (p *Port) ended(what string, err error) {
	select {
	case <-p.done:
	default:
		p.cfg.Logger.Error("nic has failed", "guest", p.cfg.Guest, "nic", p.cfg.NIC, "during", what, "error", err)
	}
}

// CheckMAC returns an error if mac cannot be the address of a NIC.
func CheckMAC(mac net.HardwareAddr) error {
	switch {
	case len(mac) != 6:
		return fmt.Errorf("mac %q: not 6 bytes", mac)
	case frame.MAC(mac).IsGroup():
		return fmt.Errorf("mac %s: group address", mac)
	case [3]byte(mac) == sentinelPrefix:
		return fmt.Errorf("mac %s: reserved for the fabric", mac)
	}
	return nil
}
