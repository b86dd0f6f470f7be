package fabric

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/link"
	"fermata/protocol/subnet"
)

// spoofLogInterval is the least time between two warnings of one network about frames that
// claim another NIC's address. Without it, a guest could fill the log.
const spoofLogInterval = time.Minute

// network is one Ethernet broadcast domain of a cluster.
type network struct {
	cluster *cluster // immutable
	name    string   // immutable
	id      uint64   // immutable

	kernel kernelSide

	traces atomic.Pointer[[]*trace] // never nil; the list is replaced under mu, never changed in place

	mu sync.Mutex
	// All guarded by mu. ports and links are replaced, never changed in place, so
	// that frames are flooded without holding mu.
	ports    []*Port
	links    map[string]*link.Sender // by node
	uplink   *uplink                 // nil: this node has none
	stations stations

	spoofLogged atomic.Int64 // when the last spoofed frame was logged, Unix time in nanoseconds
}

// outlets are the destinations to which this node floods the frames of a network.
type outlets struct {
	ports  []*Port
	links  map[string]*link.Sender
	uplink *uplink // nil: this node has none
}

func newNetwork(c *cluster, name string) *network {
	n := &network{
		cluster:  c,
		name:     name,
		id:       link.NetworkID(c.name, name),
		stations: newStations(),
	}
	n.traces.Store(new([]*trace))
	return n
}

// switchFromPort switches frames of a local guest, in order. It waits while a destination is full.
func (n *network) switchFromPort(src *Port, frames []frame.Frame) {
	var to hop // of the frames from begin on, which are sent together
	begin := 0
	for i, fr := range frames {
		n.publish(src, fr.Epoch, fr.Data)
		st, known, all := n.route(station{port: src}, fr.Data)
		var next hop
		if known && st.port != src && !st.outside {
			next = hop{port: st.port, link: all.links[st.node]}
		}
		if next != to {
			n.sendRun(src, to, frames[begin:i])
			to, begin = next, i
		}
		switch {
		case !known:
			n.flood(src, fr, all)
		case st.outside:
			all.uplink.send(fr)
		}
	}
	n.sendRun(src, to, frames[begin:])
}

// hop is the one port or link to which a frame goes, if there is one.
type hop struct {
	port *Port
	link *link.Sender
}

func (n *network) sendRun(src *Port, to hop, run []frame.Frame) {
	switch {
	case to.port != nil:
		to.port.EnqueueAll(run, src.Done())
	case to.link != nil:
		if sent := to.link.SendAll(n.id, run, src.Done()); sent < len(run) {
			src.Counters.Closed.Add(uint64(len(run) - sent))
		}
	}
}

// flood sends a frame of a local guest to all other stations. The links' own goroutines write it, side by side.
func (n *network) flood(src *Port, fr frame.Frame, all outlets) {
	fr.Flooded = true
	for _, p := range all.ports {
		if p != src {
			p.Enqueue(fr, src.Done())
		}
	}
	for _, l := range all.links {
		if !l.SendFrame(n.id, fr, src.Done()) {
			src.Counters.Closed.Add(1)
		}
	}
	if all.uplink != nil {
		all.uplink.send(fr)
	}
}

// switchFromLink delivers frames from another node to local guests or to the uplink, in order. It
// never sends them over another link, because the nodes are fully meshed.
func (n *network) switchFromLink(in *link.Receiver, frames []frame.Frame, stop <-chan struct{}) {
	var to *Port // of the frames from begin on, which are sent together; nil: there are none
	begin := 0
	flush := func(end int) {
		if to != nil {
			to.EnqueueAllFrom(in, frames[begin:end], stop)
		}
	}
	for i := range frames {
		fr := &frames[i]
		st, known, all := n.route(station{node: in.Node}, fr.Data)
		fr.Flooded = !known
		if !known {
			st = station{outside: true}
		}
		if st.port != to {
			flush(i)
			to, begin = st.port, i
		}
		if !known {
			for _, p := range all.ports {
				p.EnqueueFrom(in, *fr, stop)
			}
		}
		if st.outside && all.uplink != nil && !all.uplink.isGateway() { // the sender's node has its own gateway
			all.uplink.send(*fr)
		}
	}
	flush(len(frames))
}

// switchFromUplink switches a frame from outside the cluster. The frame has no colour, because
// a restart never undoes its sender. It never waits: outside networks lose frames anyway, and a
// slow guest must not hold up the frames for all others. switchFromUplink returns the number of
// guests and nodes that had no room for the frame.
func (n *network) switchFromUplink(data []byte) (missed uint64) {
	to, known, all := n.route(station{outside: true}, data)
	fr := frame.Frame{Data: data, Epoch: frame.Colourless, Flooded: !known}
	if all.uplink.isGateway() {
		all.links, fr.Sender = nil, all.uplink.senderOf(data)
	}
	note := func(taken bool) {
		if !taken {
			missed++
		}
	}
	switch {
	case !known:
		for _, p := range all.ports {
			note(p.Offer(fr))
		}
		for _, l := range all.links {
			note(l.Offer(n.id, fr))
		}
	case to.outside:
	case to.port != nil:
		note(to.port.Offer(fr))
	case all.links != nil:
		note(all.links[to.node].Offer(n.id, fr))
	}
	return missed
}

// route learns the sender's station and looks up the destination's. If known is false, the
// frame goes to all outlets.
func (n *network) route(from station, data []byte) (to station, known bool, all outlets) {
	src, dst := frame.Source(data), frame.Destination(data)
	now := time.Now()
	n.mu.Lock()
	genuine := n.stations.learn(src, from, now)
	if dst == subnet.GatewayMAC() && n.uplink.isGateway() {
		to, known = station{outside: true}, true
	} else if !dst.IsGroup() {
		to, known = n.stations.lookup(dst, now)
		known = known && n.reaches(to)
	}
	all = outlets{ports: n.ports, links: n.links, uplink: n.uplink}
	n.mu.Unlock()
	if !genuine {
		n.noteSpoofed(from, src, all.uplink, now)
	}
	return to, known, all
}

// noteSpoofed counts a frame whose source address is bound to another station, and sometimes
// logs a warning. The frame is still delivered, as on any Ethernet, but it does not divert
// frames from the owner of the address.
func (n *network) noteSpoofed(from station, src frame.MAC, up *uplink, now time.Time) {
	where := []any{"node", from.node}
	switch {
	case from.port != nil:
		from.port.Counters.Spoofed.Add(1)
		where = []any{"guest", from.port.Key().Guest, "nic", from.port.Key().NIC}
	case from.outside:
		if up != nil {
			up.spoofed.Add(1)
		}
		where = []any{"uplink", true}
	default:
		n.cluster.spoofed.Add(1)
	}
	last := n.spoofLogged.Load()
	if now.Sub(time.Unix(0, last)) < spoofLogInterval || !n.spoofLogged.CompareAndSwap(last, now.UnixNano()) {
		return
	}
	n.cluster.fabric.log.Warn("frame claims the address of another nic: delivered, not learnt",
		append([]any{"cluster", n.cluster.name, "network", n.name, "mac", hardware(src)}, where...)...)
}

// reaches reports whether the station can still be reached.
//
// Preconditions: mu is held.
func (n *network) reaches(to station) bool {
	return to.port != nil || to.outside && n.uplink != nil || !to.outside && n.links[to.node] != nil
}

// setUplink joins u to the network. It returns false if the network has an uplink already, unless
// both are gateways. The caller must close the one that was replaced.
func (n *network) setUplink(u *uplink) (replaced *uplink, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.uplink != nil && !(n.uplink.isGateway() && u.isGateway()) {
		return nil, false
	}
	replaced, n.uplink = n.uplink, u
	return replaced, true
}

func (n *network) theUplink() *uplink {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.uplink
}

// addPort joins p to the network. Its address must not be bound yet.
func (n *network) addPort(p *Port) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if at, taken := n.stations.bound[p.MAC()]; taken {
		holder := "node " + at.node
		if at.port != nil {
			holder = "nic " + at.port.Key().String()
		}
		return fmt.Errorf("mac %s in network %s belongs to %s: %w", hardware(p.MAC()), n.name, holder, ErrExists)
	}
	n.ports = append(slices.Clone(n.ports), p)
	n.stations.bind(p.MAC(), station{port: p})
	return nil
}

// dropPort removes p and every address behind it.
func (n *network) dropPort(p *Port) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports = slices.DeleteFunc(slices.Clone(n.ports), func(q *Port) bool { return q == p })
	n.stations.drop(station{port: p})
}

// setLinks replaces the links and the addresses bound to their nodes, and forgets the
// addresses behind nodes that are no longer peers. The caller must not modify links
// afterwards. An address that is bound to a port of this node stays bound to that port.
func (n *network) setLinks(links map[string]*link.Sender, bound map[frame.MAC]string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for node := range n.links {
		if links[node] == nil {
			n.stations.drop(station{node: node})
		}
	}
	n.links = links
	maps.DeleteFunc(n.stations.bound, func(_ frame.MAC, at station) bool { return at.port == nil })
	for addr, node := range bound {
		if n.stations.bound[addr].port == nil {
			n.stations.bind(addr, station{node: node})
		}
	}
}

func hardware(m frame.MAC) net.HardwareAddr { return m[:] }
