package fabric

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/internal/buffer"
	"fermata/protocol/outside"
)

// UplinkConfig describes how a network is joined to the outside.
type UplinkConfig struct {
	Cluster string // must have been created
	Network string
	Outside outside.Policy

	// Device reads or writes one Ethernet frame per call, as a TAP device does. Write
	// must not block. AttachUplink takes ownership of it, even if it fails.
	Device io.ReadWriteCloser

	// Gateway, if valid, makes the uplink a gateway with this address; see gateway.go. It replaces an
	// earlier gateway of the network. Device comes from NewGatewayPair.
	Gateway netip.Addr
}

// UplinkStats counts the frames of one uplink since it was attached.
type UplinkStats struct {
	Network  string
	Received uint64 // from outside
	Sent     uint64 // to the outside
	Held     uint64 // held until a checkpoint was durable, or still held
	Waiting  uint64 // held now
	Spoofed  uint64 // from outside, with the source address of a guest's NIC; delivered, not learnt

	Dropped UplinkDrops
}

// UplinkDrops counts the frames that one uplink dropped, by reason.
type UplinkDrops struct {
	Policy uint64 // outgoing, under outside.Drop or from a fenced cluster
	Full   uint64 // outgoing, while held frames occupied HoldBytes or half of the fabric's memory was used
	Device uint64 // outgoing, refused by the device
	Size   uint64 // incoming, too short or too long
	Room   uint64 // incoming, for a guest or node whose queue was full
	Closed uint64 // still held when the uplink ended, or sent after its end
}

// Total returns the sum over all reasons.
func (d UplinkDrops) Total() uint64 { return d.Policy + d.Full + d.Device + d.Size + d.Room + d.Closed }

// uplink joins a network to a device of this node.
type uplink struct {
	network *network           // immutable
	outside outside.Policy     // immutable
	device  io.ReadWriteCloser // immutable
	gateway netip.Addr         // immutable; see UplinkConfig
	done    chan struct{}      // closed when the uplink ends
	reader  sync.WaitGroup
	spoofed atomic.Uint64
	missed  atomic.Uint64 // see UplinkDrops.Room

	releasing sync.Mutex // held by release

	mu      sync.Mutex               // also orders writes to device, which do not block
	closed  bool                     // guarded by mu
	durable uint64                   // guarded by mu; epoch of the newest checkpoint known to be durable
	queue   frame.Queue[frame.Frame] // guarded by mu; held frames, oldest first
	stats   UplinkStats              // guarded by mu
	toHost  *impair.Line             // guarded by mu; see hostfaults.go
	alarm   *time.Timer              // guarded by mu; nil: no frame has waited in toHost yet
}

// AttachUplink joins a network of a cluster to a device of this node. A network may have only
// one uplink on all nodes together: two would form a loop.
//
// On error the device is closed.
func (f *Fabric) AttachUplink(cfg UplinkConfig) error {
	if err := f.attachUplink(cfg); err != nil {
		return fmt.Errorf("attach uplink of network %s of cluster %s: %w", cfg.Network, cfg.Cluster, errors.Join(err, cfg.Device.Close()))
	}
	return nil
}

func (f *Fabric) attachUplink(cfg UplinkConfig) error {
	if err := errors.Join(checkName("network", cfg.Network), cfg.checkGateway()); err != nil {
		return err
	}
	if !cfg.Outside.Known() {
		return fmt.Errorf("unknown policy %d", cfg.Outside)
	}
	c, err := f.clusterNamed(cfg.Cluster)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	n, err := c.networkLocked(cfg.Network)
	if err != nil {
		return err
	}
	u := &uplink{
		network: n, outside: cfg.Outside, device: cfg.Device, gateway: cfg.Gateway, done: make(chan struct{}),
		queue: frame.NewQueue[frame.Frame](&f.memory), stats: UplinkStats{Network: cfg.Network},
		toHost: impair.NewHostLine(&c.faults, &f.memory, cfg.Network),
	}
	replaced, ok := n.setUplink(u)
	if !ok {
		return ErrExists
	}
	u.reader.Go(u.read)
	if replaced != nil {
		_ = replaced.close() // its reader never waits, and its socket buffers nothing
	}
	return nil
}

// Durable reports to the fabric that a checkpoint of a cluster is durable, so that a restart
// will use this one or a newer one. It releases the held frames that the checkpoint covers.
// An unknown cluster is ignored.
func (f *Fabric) Durable(cluster string, epoch uint64) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return
	}
	for _, u := range c.uplinks() {
		u.release(epoch)
	}
}

// uplinks returns the cluster's uplinks on this node.
func (c *cluster) uplinks() []*uplink {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []*uplink
	for _, n := range c.networks {
		if u := n.theUplink(); u != nil {
			all = append(all, u)
		}
	}
	return all
}

// send sends, holds or drops an outgoing frame. It never blocks: outside networks lose frames
// anyway, and a guest must not be held up until the next checkpoint.
func (u *uplink) send(fr frame.Frame) {
	use := forOutside
	if u.isGateway() {
		if use = u.purposeOf(fr.Data); use == forNobody {
			return
		}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.impair(fr) {
		u.admit(fr, use)
	}
}

// admit applies the policy to an outgoing frame.
//
// Preconditions: mu is held.
func (u *uplink) admit(fr frame.Frame, use purpose) {
	switch {
	case u.closed:
		u.stats.Dropped.Closed++
	case use == forGateway:
		u.put(fr)
	case u.outside == outside.Drop:
		u.stats.Dropped.Policy++
	case u.outside == outside.Allow || fr.Epoch < u.durable:
		// This keeps the sender's order: its earlier frames are no newer, so they are out.
		u.letOut(fr)
	case u.queue.Bytes()+fr.Cost() > u.network.cluster.fabric.cfg.HoldBytes, u.network.cluster.fabric.memory.IsHalfUsed():
		u.stats.Dropped.Full++
	default:
		u.stats.Held++
		u.queue.PushBack(fr.Clone())
	}
}

// letOut sends a frame that the policy allows to leave.
//
// Preconditions: mu is held.
func (u *uplink) letOut(fr frame.Frame) {
	if u.fenced() {
		u.stats.Dropped.Policy++
		return
	}
	u.put(fr)
}

// put writes a frame to the device.
//
// Preconditions: mu is held.
func (u *uplink) put(fr frame.Frame) {
	if err := u.write(fr.Data); err != nil {
		u.stats.Dropped.Device++
		return
	}
	u.stats.Sent++
}

// releaseBatch is the number of held frames that release handles before it lets guests send again. It
// may have to send 256 MiB, and guests must not wait for all of it.
const releaseBatch = 64

// release sends the held frames that were sent before the cut of a durable checkpoint. These
// are the oldest held frames of each sender, so its frames stay in order.
func (u *uplink) release(epoch uint64) {
	u.releasing.Lock()
	defer u.releasing.Unlock()
	var kept []frame.Frame
	for done := false; !done; {
		kept, done = u.releaseSome(epoch, kept)
	}
}

// releaseSome handles the oldest held frames: it sends them or appends them to kept. Until none are left,
// frames that guests send now are held behind them.
//
// Preconditions: the caller holds releasing.
func (u *uplink) releaseSome(epoch uint64, kept []frame.Frame) (_ []frame.Frame, done bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.closed:
		u.stats.Dropped.Closed += uint64(len(kept))
		return nil, true
	case epoch <= u.durable:
		return nil, true
	}
	for range min(u.queue.Len(), releaseBatch) {
		if fr := u.queue.PopFront(); fr.Epoch < epoch {
			u.letOut(fr)
		} else {
			kept = append(kept, fr)
		}
	}
	if u.queue.Len() > 0 {
		return kept, false
	}
	u.queue.PushFront(kept)
	u.durable = epoch
	return nil, true
}

// read switches incoming frames, from when the peers are known until the uplink ends or is frozen.
func (u *uplink) read() {
	select {
	case <-u.network.cluster.peered:
	case <-u.done:
		return
	}
	buf := make([]byte, frame.Max+1)
	for {
		n, err := u.device.Read(buf)
		if err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) { // see stopIntake
				return
			}
			select {
			case <-u.done:
			default:
				u.network.cluster.fabric.log.Error("uplink has failed", "cluster", u.network.cluster.name, "network", u.network.name, "error", err)
			}
			return
		}
		fits := n >= frame.Min && n <= frame.Max
		u.mu.Lock()
		u.stats.Received++
		if !fits {
			u.stats.Dropped.Size++
		}
		u.mu.Unlock()
		if fits {
			u.missed.Add(u.network.switchFromUplink(buf[:n]))
			buffer.Poison(buf)
		}
	}
}

func (u *uplink) snapshot() UplinkStats {
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.stats
	s.Waiting, s.Spoofed, s.Dropped.Room = uint64(u.queue.Len()), u.spoofed.Load(), u.missed.Load()
	return s
}

// close ends the uplink and drops the frames held in it.
func (u *uplink) close() error {
	u.mu.Lock()
	u.closed = true
	u.stats.Dropped.Closed += uint64(u.queue.Len())
	u.queue.Clear()
	u.mu.Unlock()
	u.takeKept()
	close(u.done)
	err := u.device.Close()
	u.reader.Wait()
	return err
}
