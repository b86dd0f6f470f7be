package fabric

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"fermata/nodeagent/fabric/impair"
)

// Traced is one event of a trace: a frame that a guest of this node has sent, or a guest's
// point on a cut.
type Traced struct {
	At    time.Time
	NIC   PortKey // of the guest
	MAC   net.HardwareAddr
	Epoch uint64 // colour of the frame, or the epoch that begins at the point
	Point bool   // the event is a point on a cut
	Data  []byte // the frame, which is shared with other traces and must not be modified; nil for a point
	// Struck says what an injected fault does to a frame on its way to NIC. Its sender's node reports it, too.
	Struck string
}

// traceRoom bounds the events queued for one trace. When the queue is full, further events
// are missing from the trace; the guests still get their frames.
const traceRoom = 1 << 14

// traceBatch and traceBytes bound the events and frame bytes of one call of the trace's
// function. One frame may exceed traceBytes.
const (
	traceBatch = 256
	traceBytes = 1 << 20
)

// trace is one observer of a network.
type trace struct {
	events chan Traced
	lost   atomic.Uint64
}

// Trace calls report with the frames that guests of this node send into a network and with
// their points on cuts, in order, until ctx ends or report fails. lost is the number of events
// dropped so far because report was too slow. If all nodes trace the network, each of its
// frames is reported once.
//
// The end of ctx is not an error. On error ErrUnknownNetwork: no guest of this node has a
// NIC on that network. On error ErrClosed: the cluster has ended.
func (f *Fabric) Trace(ctx context.Context, cluster, network string, report func(events []Traced, lost uint64) error) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.traceNetwork(ctx, network, report)
	}
	if err != nil {
		return fmt.Errorf("trace network %s of cluster %s: %w", network, cluster, err)
	}
	return nil
}

func (c *cluster) traceNetwork(ctx context.Context, name string, report func([]Traced, uint64) error) error {
	c.mu.Lock()
	n := c.networks[name]
	c.mu.Unlock()
	if n == nil {
		return ErrUnknownNetwork
	}
	t := &trace{events: make(chan Traced, traceRoom)}
	n.addTrace(t)
	defer n.dropTrace(t)
	before := n.kernel.untraced()
	n.kernel.trace(1)
	defer n.kernel.trace(-1)
	batch := make([]Traced, 0, traceBatch)
	for {
		select {
		case e := <-t.events:
			batch = append(batch[:0], e)
		case <-ctx.Done():
			return nil
		case <-c.done:
			return ErrClosed
		}
		size := len(batch[0].Data)
		for more := true; more && len(batch) < traceBatch && size < traceBytes; {
			select {
			case e := <-t.events:
				batch = append(batch, e)
				size += len(e.Data)
			default:
				more = false
			}
		}
		if err := report(batch, t.lost.Load()+max(n.kernel.untraced(), before)-before); err != nil {
			return err
		}
	}
}

// addTrace starts sending events to t; dropTrace stops it. Both replace the list of traces
// instead of changing it in place, so that publish needs no lock.
func (n *network) addTrace(t *trace) {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := append(slices.Clone(*n.traces.Load()), t)
	n.traces.Store(&all)
}

func (n *network) dropTrace(t *trace) {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(*n.traces.Load()), func(o *trace) bool { return o == t })
	n.traces.Store(&all)
}

// publish sends an event at p to all traces. data is nil for its guest's point on a cut.
func (n *network) publish(p *Port, epoch uint64, data []byte) {
	n.publishEvent(p, Traced{Epoch: epoch, Point: data == nil, Data: data})
}

// publishHit sends a frame for p that a fault has struck to all traces.
func (n *network) publishHit(p *Port, hit impair.Hit) { n.publishHitFor(p.Key().Guest, p, hit) }

// publishHitFor is publishHit for any receiver. The frame appears at p.
func (n *network) publishHitFor(receiver string, p *Port, hit impair.Hit) {
	if len(*n.traces.Load()) > 0 {
		struck := fmt.Sprintf("fault %s: %s, from %s to %s", hit.Rule, hit.Action, hit.From, receiver)
		n.publishEvent(p, Traced{Epoch: hit.Frame.Epoch, Data: hit.Frame.Data, Struck: struck})
	}
}

func (n *network) publishEvent(p *Port, e Traced) {
	all := *n.traces.Load()
	if len(all) == 0 {
		return
	}
	e.At, e.NIC, e.MAC, e.Data = time.Now(), p.Key(), hardware(p.MAC()), bytes.Clone(e.Data)
	for _, t := range all {
		select {
		case t.events <- e:
		default:
			t.lost.Add(1)
		}
	}
}
