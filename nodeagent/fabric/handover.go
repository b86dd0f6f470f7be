package fabric

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/link"
	"fermata/nodeagent/fabric/port"
	"fermata/protocol/outside"
	"fermata/vmm/descriptor"
)

// State is everything that a frozen fabric passes to its successor. The successor may be another
// build, so the names and types of all fields are a format, which package dataplane versions.
type State struct {
	Links    uint64 // number of links made so far
	Sentinel port.Sentinel
	Clusters map[string]clusterState
}

type clusterState struct {
	Since, Epoch uint64
	Peered       bool
	Bound        bindings
	Markers      map[string]uint64           // by node
	Senders      map[string]link.SenderState // by node
	Receivers    map[string][]link.Position  // by node
	Networks     map[string]networkState
	Faults       impair.State

	Stale, NoDomain, Lost, Doubtful, Spoofed uint64
}

type networkState struct {
	Ports  []port.State
	Uplink *uplinkState  // nil: this node has none
	Learnt []learntState // for each station, the least recently seen first

	KernelPeers []string // see KernelCard
}

type uplinkState struct {
	Device  int // descriptor
	Outside outside.Policy
	Gateway []byte // its IP address; empty: an ordinary uplink
	Durable uint64
	Queue   []frame.Frame
	Stats   UplinkStats
	Kept    []impair.Waiting // by faults; not in FrameData, so that a build without them can read the state
}

type learntState struct {
	MAC     frame.MAC
	Port    PortKey // Port, Outside and Node are the station
	Outside bool
	Node    string
	Age     time.Duration
}

// FrameData returns the places of the bytes of all frames, in an order that is part of the format.
func (s *State) FrameData() (all []*[]byte) {
	add := func(queue []frame.Frame) {
		for i := range queue {
			all = append(all, &queue[i].Data)
		}
	}
	for _, c := range byName(s.Clusters) {
		for _, l := range byName(c.Senders) {
			for i := range l.Queue {
				all = append(all, &l.Queue[i].Data)
			}
		}
		for _, n := range byName(c.Networks) {
			for _, p := range n.Ports {
				add(p.Queue)
				for i := range p.Kept { // a build that does not know them gets none; see ExpireFaults
					all = append(all, &p.Kept[i].Frame.Data)
				}
			}
			if n.Uplink != nil {
				add(n.Uplink.Queue)
			}
		}
	}
	return all
}

func byName[T any](m map[string]T) (values []T) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[name])
	}
	return values
}

// Freeze abandons open cuts, stops all frames and returns the fabric's state. Each frame is then in
// the state, in a socket or device, or in a peer's link. The state's descriptors are copies that
// stay open across execve(2). The caller must then end Run, and after an error the process.
//
// Preconditions: no call but Run is in progress. The devices of all uplinks are non-blocking files.
func (f *Fabric) Freeze() (_ State, err error) {
	f.Abandon()
	f.mu.Lock()
	f.closed = true
	clusters := maps.Clone(f.clusters)
	f.mu.Unlock()
	s := State{Links: f.links.Load(), Sentinel: f.sentinel, Clusters: map[string]clusterState{}}
	for name, c := range clusters {
		if s.Clusters[name], err = c.freeze(); err != nil {
			return State{}, fmt.Errorf("freeze cluster %s: %w", name, err)
		}
	}
	return s, nil
}

// stopIntake stops reading from peers, guests and uplinks, and waits until every frame that was read
// is delivered or in a queue.
func (c *cluster) stopIntake() error {
	c.mu.Lock()
	c.closed = true
	for _, in := range c.inbound {
		in.HangUp()
	}
	c.mu.Unlock()
	for _, p := range c.allPorts() {
		if err := p.StopReading(); err != nil {
			return fmt.Errorf("nic %s: %w", p.Key(), err)
		}
	}
	for _, u := range c.uplinks() {
		if err := u.device.(*os.File).SetReadDeadline(time.Unix(1, 0)); err != nil {
			return fmt.Errorf("uplink of network %s: %w", u.network.name, err)
		}
	}
	// No reader may wait for peers or for room. Each has at most one batch left.
	c.introduce()
	c.openCut.Draining.Add(1)
	c.relax()
	for _, p := range c.allPorts() {
		p.AwaitReader()
	}
	for _, u := range c.uplinks() {
		u.reader.Wait()
	}
	c.handlers.Wait()
	return nil
}

// freeze needs no locks after stopIntake, because nothing else uses the cluster then.
func (c *cluster) freeze() (s clusterState, err error) {
	select {
	case <-c.peered:
		s.Peered = true
	default:
	}
	if err := c.stopIntake(); err != nil {
		return s, err
	}
	s.Since, s.Epoch, s.Bound, s.Markers = c.since, c.epoch.Load(), c.bound, c.markers
	s.Stale, s.NoDomain, s.Lost, s.Doubtful, s.Spoofed = c.stale.Load(), c.noDomain.Load(), c.lost.Load(), c.doubtful.Load(), c.spoofed.Load()
	s.Senders, s.Receivers, s.Networks = map[string]link.SenderState{}, map[string][]link.Position{}, map[string]networkState{}
	for node, l := range c.links {
		s.Senders[node] = l.Freeze()
	}
	for node, in := range c.inbound {
		s.Receivers[node] = in.Positions()
	}
	for name, n := range c.networks {
		if s.Networks[name], err = n.freeze(); err != nil {
			return s, fmt.Errorf("network %s: %w", name, err)
		}
	}
	s.Faults = c.faults.Freeze()
	return s, nil
}

func (n *network) freeze() (s networkState, err error) {
	if kernel := n.kernel.opened(); kernel != nil {
		s.KernelPeers = kernel.Peers()
	}
	s.Ports = make([]port.State, len(n.ports))
	for i, p := range n.ports {
		if s.Ports[i], err = p.Freeze(); err != nil {
			return s, err
		}
	}
	for at, row := range n.stations.behind {
		for e := row.Back(); e != nil; e = e.Prev() {
			seen := e.Value.(*sighting)
			l := learntState{MAC: seen.addr, Outside: at.outside, Node: at.node, Age: time.Since(seen.seen)}
			if at.port != nil {
				l.Port = at.port.Key()
			}
			s.Learnt = append(s.Learnt, l)
		}
	}
	if u := n.uplink; u != nil {
		kept := u.takeKept() // first, because its alarm adds to the queue
		s.Uplink = &uplinkState{Outside: u.outside, Gateway: u.gateway.AsSlice(), Durable: u.durable, Queue: u.queue.All(), Stats: u.snapshot()}
		s.Uplink.Kept = kept
		s.Uplink.Device, err = descriptor.Inheritable(u.device.(*os.File))
	}
	return s, err
}

// Resume continues where another fabric was frozen, and takes ownership of the state's descriptors.
// A state must be resumed at most once. After an error, the caller must end the process.
//
// Preconditions: the fabric is new and has the frozen one's incarnation. Run was not called yet.
func (f *Fabric) Resume(s State) error {
	f.links.Store(s.Links)
	f.sentinel = s.Sentinel
	for name, c := range s.Clusters {
		err := f.ContinueCluster(name, c.Since, c.Epoch)
		if err == nil {
			err = f.clusters[name].resume(c)
		}
		if err != nil {
			return fmt.Errorf("resume cluster %s: %w", name, err)
		}
	}
	return nil
}

// resume needs no locks, because ports and uplinks read no frame until its last step.
func (c *cluster) resume(s clusterState) (err error) {
	c.stale.Store(s.Stale)
	c.noDomain.Store(s.NoDomain)
	c.lost.Store(s.Lost)
	c.doubtful.Store(s.Doubtful)
	c.spoofed.Store(s.Spoofed)
	c.bound = s.Bound
	maps.Copy(c.markers, s.Markers)
	if err := c.faults.Resume(port.Now(), s.Faults); err != nil {
		return err
	}
	for node, l := range s.Senders {
		if c.links[node], err = link.ResumeSender(c.linkConfig(node), l); err != nil {
			return err
		}
	}
	for node, positions := range s.Receivers {
		c.inbound[node] = c.newReceiver(node)
		c.inbound[node].SetPositions(positions)
	}
	for name, state := range s.Networks {
		n, err := c.makeNetwork(name)
		if err == nil {
			err = n.resume(state)
		}
		if err != nil {
			return err
		}
	}
	if s.Peered {
		c.introduce()
	}
	return nil
}

func (n *network) resume(s networkState) error {
	c := n.cluster
	for _, state := range s.Ports {
		delete(n.stations.bound, state.MAC) // a port keeps its address even if a peer lists it; see setLinks
		cfg := PortConfig{
			Cluster: c.name, Network: n.name, Guest: state.Key.Guest, NIC: state.Key.NIC, MAC: state.MAC[:], Gated: true,
		}
		if len(state.Taps) > 0 {
			cfg.Kernel = handedCard(state.Taps, s.KernelPeers)
		} else {
			cfg.FabricEnd = os.NewFile(uintptr(state.FabricEnd), "fabric-end")
			cfg.GuestEnd = os.NewFile(uintptr(state.GuestEnd), "guest-end")
		}
		p, err := c.fabric.Attach(cfg)
		if err == nil {
			err = p.Resume(state)
		}
		if err != nil {
			return err
		}
	}
	for _, l := range s.Learnt {
		n.stations.learn(l.MAC, station{port: c.ports[l.Port], outside: l.Outside, node: l.Node}, time.Now().Add(-l.Age))
	}
	if s.Uplink == nil {
		return nil
	}
	cfg := UplinkConfig{Cluster: c.name, Network: n.name, Outside: s.Uplink.Outside, Device: os.NewFile(uintptr(s.Uplink.Device), "uplink")}
	cfg.Gateway, _ = netip.AddrFromSlice(s.Uplink.Gateway)
	if err := errors.Join(frame.Check(s.Uplink.Queue...), c.fabric.AttachUplink(cfg)); err != nil {
		return err
	}
	u := n.uplink
	u.durable, u.stats = s.Uplink.Durable, s.Uplink.Stats
	u.spoofed.Store(u.stats.Spoofed)
	u.missed.Store(u.stats.Dropped.Room)
	u.queue.PushFront(s.Uplink.Queue)
	return u.resumeKept(s.Uplink.Kept)
}
