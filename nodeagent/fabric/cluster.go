package fabric

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/link"
	"fermata/nodeagent/fabric/port"
)

// cluster is one incarnation of a cluster on this node, from its creation or restart to
// its removal.
type cluster struct {
	name   string  // immutable
	since  uint64  // immutable; epoch in which this incarnation began
	fabric *Fabric // immutable

	done      chan struct{}  // closed when removal begins
	peered    chan struct{}  // closed by the first call of SetPeers, through introduce
	introduce func()         // immutable
	handlers  sync.WaitGroup // connections that deliver into the cluster, and flushes; Add only under mu and while not closed

	epoch   atomic.Uint64 // epoch of the last cut that the whole node has passed; changes under mu
	openCut port.OpenCut  // its Epoch and Patience change under mu
	faults  impair.Table

	stale, noDomain, lost, doubtful, spoofed atomic.Uint64

	mu       sync.Mutex
	closed   bool                      // guarded by mu
	networks map[string]*network       // guarded by mu
	ports    map[PortKey]*Port         // guarded by mu
	links    map[string]*link.Sender   // guarded by mu; replaced, never changed in place
	bound    bindings                  // guarded by mu; replaced, never changed in place
	inbound  map[string]*link.Receiver // guarded by mu; by node
	markers  map[string]uint64         // guarded by mu; epoch of the newest marker from each node
	flushes  map[string]peerFlush      // guarded by mu; by node
	cut      *nodeCut                  // guarded by mu; nil: no cut is open
	gates    map[string]*time.Timer    // guarded by mu; by guest; each opens gates that were closed by Gate and not reopened in time
	changed  frame.Signal              // guarded by mu; raised by a marker, a new cut, and the end of a cut or the cluster
}

// CreateCluster begins an incarnation of a cluster on this node. It refuses frames of
// earlier epochs, so epoch must be newer than any epoch of the cluster's earlier
// incarnations, and the same on all nodes of the cluster. Repeating the call with the same
// epoch does nothing.
//
// On error ErrExists: this node has an incarnation of the cluster that began in another epoch.
func (f *Fabric) CreateCluster(name string, epoch uint64) error {
	return f.ContinueCluster(name, epoch, epoch)
}

// ContinueCluster recreates a cluster whose fabric process has ended. The incarnation began
// in epoch since and has reached epoch. Frames that its guests send from now on have the
// colour epoch, so epoch must be at least that of the newest cut that any guest of this node
// may have passed. With an older colour, an uplink could let out frames that a restart would
// undo. A newer epoch does no harm: this node then refuses to begin a cut of that epoch.
func (f *Fabric) ContinueCluster(name string, since, epoch uint64) error {
	if err := checkName("cluster", name); err != nil {
		return err
	}
	if epoch < since {
		return fmt.Errorf("continue cluster %s: epoch %d is older than epoch %d, in which its incarnation began", name, epoch, since)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return fmt.Errorf("create cluster %s: %w", name, ErrClosed)
	}
	if c := f.clusters[name]; c != nil {
		if c.since != since {
			return fmt.Errorf("create cluster %s in epoch %d: this node has its incarnation of epoch %d: %w", name, since, c.since, ErrExists)
		}
		return nil
	}
	c := &cluster{
		name:     name,
		since:    since,
		fabric:   f,
		done:     make(chan struct{}),
		peered:   make(chan struct{}),
		networks: make(map[string]*network),
		ports:    make(map[PortKey]*Port),
		links:    make(map[string]*link.Sender),
		inbound:  make(map[string]*link.Receiver),
		markers:  make(map[string]uint64),
		flushes:  make(map[string]peerFlush),
		gates:    make(map[string]*time.Timer),
	}
	c.introduce = sync.OnceFunc(func() { close(c.peered) })
	c.epoch.Store(epoch)
	f.clusters[name] = c
	return nil
}

// RemoveCluster ends a cluster's incarnation on this node. It detaches the cluster's ports,
// closes its links, and drops all frames in them. It returns when all goroutines of the
// cluster have ended. An unknown cluster is not an error.
func (f *Fabric) RemoveCluster(name string) error {
	f.mu.Lock()
	c := f.clusters[name]
	delete(f.clusters, name)
	f.mu.Unlock()
	if c == nil {
		return nil
	}
	if err := c.close(); err != nil {
		return fmt.Errorf("remove cluster %s: %w", name, err)
	}
	return nil
}

// ClusterStats returns the counters of a cluster.
func (f *Fabric) ClusterStats(cluster string) (ClusterStats, error) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return ClusterStats{}, fmt.Errorf("stats of cluster %s: %w", cluster, err)
	}
	s := ClusterStats{
		Epoch:    c.epoch.Load(),
		Stale:    c.stale.Load(),
		NoDomain: c.noDomain.Load(),
		Closed:   c.lost.Load(),
		Doubtful: c.doubtful.Load(),
		Spoofed:  c.spoofed.Load(),
	}
	c.mu.Lock()
	links := c.links
	c.mu.Unlock()
	for _, node := range slices.Sorted(maps.Keys(links)) {
		s.Links = append(s.Links, links[node].Stats())
	}
	for _, u := range c.uplinks() {
		s.Uplinks = append(s.Uplinks, u.snapshot())
	}
	s.Ports = c.portStatus()
	slices.SortFunc(s.Uplinks, func(a, b UplinkStats) int { return strings.Compare(a.Network, b.Network) })
	return s, nil
}

// addPort registers p and joins it to its network.
func (c *cluster) addPort(n *network, p *Port) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	if c.ports[p.Key()] != nil {
		return ErrExists
	}
	if err := n.addPort(p); err != nil {
		return err
	}
	c.ports[p.Key()] = p
	return nil
}

// makeNetwork returns the network of that name, which it creates if necessary.
func (c *cluster) makeNetwork(name string) (*network, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	return c.networkLocked(name)
}

// networkLocked is makeNetwork for callers that hold mu.
//
// Preconditions: mu is held.
func (c *cluster) networkLocked(name string) (*network, error) {
	if n := c.networks[name]; n != nil {
		return n, nil
	}
	n := newNetwork(c, name)
	for _, other := range c.networks {
		if other.id == n.id {
			return nil, fmt.Errorf("networks %s and %s have the same id: rename one", name, other.name)
		}
	}
	n.setLinks(c.links, c.bound[name])
	c.networks[name] = n
	return n, nil
}

func (c *cluster) dropPort(n *network, p *Port) {
	n.dropPort(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.ports, p.Key())
}

func (c *cluster) networkByID(id uint64) *network {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.networks {
		if n.id == id {
			return n
		}
	}
	return nil
}

// allPorts returns the ports in the order of their keys.
func (c *cluster) allPorts() []*Port {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.portsLocked()
}

// portsOf returns the ports of one guest.
func (c *cluster) portsOf(guest string) []*Port {
	return slices.DeleteFunc(c.allPorts(), func(p *Port) bool { return p.Key().Guest != guest })
}

// portsLocked is allPorts for callers that hold mu.
func (c *cluster) portsLocked() []*Port {
	return slices.SortedFunc(maps.Values(c.ports), func(a, b *Port) int {
		return cmp.Or(strings.Compare(a.Key().Guest, b.Key().Guest), strings.Compare(a.Key().NIC, b.Key().NIC))
	})
}

// close ends the cluster's incarnation and waits for its goroutines.
func (c *cluster) close() error {
	c.mu.Lock()
	c.closed = true
	links := c.links
	for _, in := range c.inbound {
		in.HangUp()
	}
	for _, t := range c.gates {
		t.Stop()
	}
	clear(c.gates)
	c.cut.abandon()
	c.changed.Raise()
	c.mu.Unlock()

	close(c.done)
	var errs []error
	for _, u := range c.uplinks() {
		errs = append(errs, u.close())
	}
	for _, p := range c.allPorts() {
		errs = append(errs, p.Detach())
	}
	for _, l := range links {
		c.lost.Add(l.Close())
	}
	c.handlers.Wait()
	for _, n := range c.allNetworks() {
		errs = append(errs, n.kernel.close())
	}
	return errors.Join(errs...)
}
