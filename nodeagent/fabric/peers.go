package fabric

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/link"
	"fermata/nodeagent/fabric/port"
)

// Peer is another node that holds guests of the same cluster.
type Peer struct {
	Node    string
	Address string // of its fabric listener
	// Cards are the NICs of its guests. Their addresses are bound to the node, so that
	// no frame from elsewhere can divert their traffic. The fabric learns the addresses
	// of NICs that are not listed.
	Cards []Card
}

// Card is a NIC on a network.
type Card struct {
	Network string
	MAC     net.HardwareAddr
}

// SetPeers sets the list of the other nodes that hold guests of the cluster, with their
// addresses and NICs. It closes the links to nodes that are not in the list and drops the
// frames in them. It ignores this node, so that all nodes may be given the same list.
//
// Frames from this node's guests and uplinks wait until SetPeers is called for the first time. When
// this fabric replaces another one, the cluster's NICs should be attached before that call, because
// the peers may send frames for them from then on.
func (f *Fabric) SetPeers(cluster string, peers []Peer) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.setPeers(peers)
	}
	if err != nil {
		return fmt.Errorf("set peers of cluster %s: %w", cluster, err)
	}
	return nil
}

func (c *cluster) setPeers(peers []Peer) error {
	want := make(map[string]Peer, len(peers))
	var errs []error
	for _, p := range peers {
		if err := errors.Join(checkName("peer", p.Node), checkName("address of peer "+p.Node, p.Address)); err != nil {
			errs = append(errs, err)
		}
		if _, twice := want[p.Node]; twice {
			errs = append(errs, fmt.Errorf("peer %s: listed twice", p.Node))
		}
		want[p.Node] = p
	}
	delete(want, c.fabric.cfg.Node)
	bound, err := bindingsOf(want)
	if err := errors.Join(append(errs, err)...); err != nil {
		return err
	}
	gone, err := c.replaceLinks(want, bound)
	for _, l := range gone {
		c.lost.Add(l.Close())
	}
	return err
}

// bindings maps each network and address of a peer's NIC to the peer's name.
type bindings map[string]map[frame.MAC]string

// bindingsOf returns the bindings for the NICs of all peers.
func bindingsOf(peers map[string]Peer) (bindings, error) {
	bound := bindings{}
	var errs []error
	for _, node := range slices.Sorted(maps.Keys(peers)) {
		for _, nic := range peers[node].Cards {
			if err := errors.Join(checkName("network", nic.Network), port.CheckMAC(nic.MAC)); err != nil {
				errs = append(errs, fmt.Errorf("peer %s: %w", node, err))
				continue
			}
			if bound[nic.Network] == nil {
				bound[nic.Network] = map[frame.MAC]string{}
			}
			mac := frame.MAC(nic.MAC)
			if other, twice := bound[nic.Network][mac]; twice {
				errs = append(errs, fmt.Errorf("peer %s: mac %s in network %s belongs to peer %s: %w", node, nic.MAC, nic.Network, other, ErrExists))
			}
			bound[nic.Network][mac] = node
		}
	}
	return bound, errors.Join(errs...)
}

// replaceLinks makes sure that there is exactly one link for each wanted peer, at the peer's
// present address. It returns the links that the caller must close.
func (c *cluster) replaceLinks(want map[string]Peer, bound bindings) (gone []*link.Sender, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	links := make(map[string]*link.Sender, len(want))
	for node, p := range want {
		if l := c.links[node]; l != nil {
			l.SetAddress(p.Address)
			links[node] = l
			continue
		}
		links[node] = c.newSender(p)
	}
	for node, l := range c.links {
		if links[node] == nil {
			gone = append(gone, l)
			if in := c.inbound[node]; in != nil {
				in.HangUp()
			}
		}
	}
	c.links, c.bound = links, bound
	for _, n := range c.networks {
		n.setLinks(links, bound[n.name])
	}
	c.introduce()
	return gone, nil
}

// newSender starts a link to a peer.
//
// Preconditions: mu is held.
func (c *cluster) newSender(p Peer) *link.Sender {
	cfg := c.linkConfig(p.Node)
	cfg.Number, cfg.Address, cfg.Epoch = c.fabric.links.Add(1), p.Address, c.epoch.Load()
	return link.NewSender(cfg)
}

// linkConfig returns the configuration that all links to a node have in common.
func (c *cluster) linkConfig(node string) link.Config {
	return link.Config{
		Hello:     link.Hello{Since: c.since, Cluster: c.name, From: c.fabric.cfg.Node, To: node, Incarnation: c.fabric.cfg.Incarnation},
		Room:      c.linkRoom,
		Memory:    &c.fabric.memory,
		Transport: &c.fabric.transport,
		Logger:    c.fabric.log.With("cluster", c.name),
	}
}

// linkRoom returns how many bytes may be queued for a peer, and whether a cut is open or a guest
// is being stopped. The limit is then that of a gated NIC: a reader that waited for room on a
// link would hold up QEMU's stop.
func (c *cluster) linkRoom() (bytes int, cutting bool) {
	switch limits := &c.fabric.limits; {
	case c.openCut.Draining.Load() > 0:
		return math.MaxInt, true
	case (c.openCut.Epoch.Load() != 0 || c.openCut.Stopping.Load() > 0) && !c.fabric.memory.IsTight():
		return max(limits.LinkBytes, limits.HoldBytes), true
	default:
		return limits.LinkBytes, false
	}
}

// serve handles one incoming connection until it or ctx ends.
func (f *Fabric) serve(ctx context.Context, raw net.Conn) {
	log := f.log.With("remote", raw.RemoteAddr())
	defer raw.Close()
	release := context.AfterFunc(ctx, func() { _ = raw.Close() })
	defer release()
	caller, err := f.transport.Accept(ctx, raw)
	if err != nil {
		log.Warn("link refused", "error", err)
		return
	}
	log = log.With("peer", caller.From, "cluster", caller.Cluster)
	c, status, reason := f.admit(caller)
	if c == nil {
		caller.TurnAway(status, reason)
		log.Debug("link turned away", "status", status, "reason", reason)
		return
	}
	err = c.receive(ctx, caller)
	log.Debug("link from peer ended", "error", err)
}

// admit returns the cluster that a caller asks for, or nil and the reason for a refusal.
func (f *Fabric) admit(caller *link.Caller) (_ *cluster, why link.Status, reason string) {
	if caller.To != f.cfg.Node {
		return nil, link.Refused, fmt.Sprintf("this is not node %s", caller.To)
	}
	if caller.Name != "" && caller.Name != caller.From {
		return nil, link.Refused, fmt.Sprintf("the certificate names node %s, the hello names node %s", caller.Name, caller.From)
	}
	c, err := f.clusterNamed(caller.Cluster)
	switch {
	case err != nil:
		return nil, link.Later, "this node does not have the cluster yet"
	case caller.Since < c.since:
		c.stale.Add(1)
		return nil, link.Stale, fmt.Sprintf("the cluster was restarted in epoch %d", c.since)
	case caller.Since > c.since:
		return nil, link.Later, fmt.Sprintf("this node still has the cluster's incarnation of epoch %d", c.since)
	}
	return c, link.Welcome, ""
}

// receive handles the records of one connection.
func (c *cluster) receive(ctx context.Context, caller *link.Caller) error {
	in, err := c.enter(caller)
	if err != nil {
		caller.TurnAway(link.Later, err.Error())
		return err
	}
	defer c.handlers.Done()
	return in.Receive(ctx, caller)
}

// enter registers a connection from a node and ends the node's previous one.
func (c *cluster) enter(caller *link.Caller) (*link.Receiver, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.links[caller.From] == nil {
		return nil, fmt.Errorf("node %s is not a peer yet", caller.From)
	}
	c.links[caller.From].Wake()
	in := c.inbound[caller.From]
	if in == nil {
		in = c.newReceiver(caller.From)
		c.inbound[caller.From] = in
	}
	in.Enter(caller)
	c.handlers.Add(1)
	return in, nil
}

// TakeFrame implements link.Cluster.
func (c *cluster) TakeFrame(from *link.Receiver, network uint64, fr frame.Frame) error {
	return c.BorrowFrames(from, network, []frame.Frame{fr})
}

// BorrowFrames implements link.Borrower: it delivers frames to the guests that they are for. If a
// guest is slow, the peer is asked to hold back further frames for it. BorrowFrames blocks, and
// with it the peer, only when more frames arrive than were in flight at that moment.
func (c *cluster) BorrowFrames(from *link.Receiver, network uint64, frames []frame.Frame) error {
	fresh := slices.DeleteFunc(frames, func(fr frame.Frame) bool { return fr.Epoch < c.since })
	if stale := len(frames) - len(fresh); stale > 0 {
		c.stale.Add(uint64(stale))
	}
	n := c.networkByID(network)
	if n == nil {
		c.noDomain.Add(uint64(len(fresh)))
		return nil
	}
	n.switchFromLink(from, fresh, c.done)
	select {
	case <-c.done:
		return ErrClosed
	default:
		return nil
	}
}

// TakeMarker implements link.Cluster.
func (c *cluster) TakeMarker(from *link.Receiver, epoch uint64) error {
	if epoch < c.since {
		c.stale.Add(1)
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markers[from.Node] = max(c.markers[from.Node], epoch)
	c.changed.Raise()
	return nil
}

// GiveUp implements link.Cluster.
func (c *cluster) GiveUp(from *link.Receiver, records uint64) {
	c.doubtful.Add(records)
	c.fabric.log.Warn("giving up frames that an earlier process of this node may have delivered",
		"cluster", c.name, "peer", from.Node, "frames", records)
}

// newReceiver returns the receiving side of the link from a node, whose limits are assumed to be those of this one.
func (c *cluster) newReceiver(node string) *link.Receiver {
	in := link.NewReceiver(node, c, c.done)
	in.Window = c.fabric.limits.LinkBytes
	return in
}
