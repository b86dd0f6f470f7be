// Package wire connects the guests of this node to each other and to outside networks. It makes
// their network cards and uplinks, joins them to the data plane, and joins them again when the data
// plane was replaced.
package wire

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
	"fermata/vmm"
)

// Config configures a Wire.
type Config struct {
	Host         *guest.Host
	Bridges      map[string]string // Linux bridges that clusters may use, by their names in specifications
	ConsoleBytes int64             // disk space for each output file of a guest while no agent runs
	Gateways     Gateways
	Kernel       KernelNetwork
}

// Wire manages the network connections of a node's guests.
//
// Concurrency: safe for use by several goroutines.
type Wire struct {
	Config                    // immutable
	Plane   dataplane.Plane   // immutable
	Process *dataplane.Client // immutable; equal to Plane, or nil if the fabric runs in this process (tests)
	Fencer  *fencer.Fencer    // immutable; the agent's own

	gateways sync.Mutex // held while gateways are started or forgotten; taken before the locks of Host

	offer offer

	refusals atomic.Pointer[refusalCounts] // only KeepGateways replaces them

	leases   sync.Mutex // held while the fencers get their orders; taken before the locks of Host
	renewal  Renewal    // the latest; guarded by leases
	unfenced bool       // neither fencer has orders, as far as is known; guarded by leases
}

// minRetry and maxRetry bound the delay between attempts to start a new data plane, and to join the
// guests of a cluster to it.
const (
	minRetry = time.Second
	maxRetry = 30 * time.Second
)

// Close disconnects from the data plane if this node still has guests, and otherwise ends it. With
// guestsEnd it always ends the data plane, because the caller has ended all guests.
func (w *Wire) Close(ctx context.Context, guestsEnd bool) error {
	for _, c := range w.Host.Clusters() {
		if len(c.Residents()) > 0 && !guestsEnd {
			w.Process.Close()
			return nil
		}
	}
	return w.Process.End(ctx)
}

// Keep runs until ctx ends. Whenever the data plane dies, it starts a new one and joins the guests
// to it.
func (w *Wire) Keep(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.Process.Lost():
		}
		if ctx.Err() != nil {
			return
		}
		w.Host.Log.Error("data plane has died: frames in it are lost, starting a new one")
		err := wait.Backoff(ctx, minRetry, maxRetry, func() (bool, error) {
			if w.Process.Incarnation() != "" && !isLost(w.Process) {
				return true, nil
			}
			err := w.Process.Connect(ctx)
			if err != nil {
				w.Host.Log.Error("cannot start a new data plane, retrying", "error", err)
			}
			return err == nil, nil
		})
		if err != nil {
			return
		}
		w.rejoin(ctx)
	}
}

// rejoin joins the guests of all clusters to a new data plane. It retries until it succeeds or this
// data plane has died as well.
func (w *Wire) rejoin(ctx context.Context) {
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lost := w.Process.Lost()
	watch.Go(func() {
		select {
		case <-lost:
			cancel()
		case <-ctx.Done():
		}
	})
	var clusters sync.WaitGroup
	for _, c := range w.Host.Clusters() {
		clusters.Go(func() {
			_ = wait.Backoff(ctx, minRetry, maxRetry, func() (bool, error) { // fails only if ctx ends
				err := w.rewireInTurn(ctx, c)
				if err != nil && ctx.Err() == nil {
					w.Host.Log.Error("guests have no network: cannot join them to the new data plane, retrying", "cluster", c.Name, "error", err)
				}
				return err == nil, nil
			})
		})
	}
	clusters.Wait()
}

func isLost(c *dataplane.Client) bool {
	select {
	case <-c.Lost():
		return true
	default:
		return false
	}
}

func (w *Wire) rewireInTurn(ctx context.Context, c *guest.Cluster) error {
	if err := c.TakeTurn(ctx); err != nil {
		return err
	}
	defer c.EndTurn()
	return w.Rewire(c)
}

// Rewire joins the guests of a cluster to a data plane that has replaced the previous one. It does
// nothing if they are already joined to it.
//
// Preconditions: the caller has the cluster's turn.
func (w *Wire) Rewire(c *guest.Cluster) error {
	incarnation := w.Plane.Incarnation()
	if c.Wired == incarnation || len(c.Residents()) == 0 {
		return nil
	}
	if incarnation == "" {
		return fault.Wrap(fault.Unavailable, fabric.ErrClosed, "the data plane of node %s is being replaced", w.Host.Node)
	}
	rec := c.Record()
	epochs, err := w.Host.Epochs(map[string]journal.Cluster{c.Name: rec})
	if err != nil {
		return err
	}
	known, err := w.RejoinCluster(c, epochs[c.Name])
	if err != nil {
		return err
	}
	var errs []error
	for _, g := range c.Guests() {
		_, err := w.RejoinGuest(c, g, known)
		if err == nil && rec.Released {
			err = w.Ungate(g)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("guest %s: %w", g.Spec.Name, err))
		}
	}
	if err := errors.Join(append(errs, w.ConnectCluster(c))...); err != nil {
		return err
	}
	c.SetWired(incarnation)
	w.Host.Log.Info("joined guests to the new data plane", "cluster", c.Name, "incarnation", incarnation)
	return nil
}

// ignoreClosed returns err unless it means that the data plane has ended. Then there is nothing
// left to remove from it.
func ignoreClosed(err error) error {
	if errors.Is(err, fabric.ErrClosed) {
		return nil
	}
	return err
}

// JoinCluster creates a cluster on the data plane. It takes the incarnation and the peers from the
// cluster's record; epoch is the one that its guests have reached. If the data plane still has an
// earlier incarnation without guests, JoinCluster removes it first.
func (w *Wire) JoinCluster(c *guest.Cluster, epoch uint64) error {
	if err := w.LeaveCluster(c); err != nil {
		return err
	}
	c.SetWired(w.Plane.Incarnation())
	rec := c.Record()
	if err := w.Plane.ContinueCluster(c.Name, rec.Epoch, epoch); err != nil {
		return err
	}
	return w.Plane.SetPeers(c.Name, peersOf(rec))
}

// LeaveCluster removes a cluster from the data plane, unless it still has guests on this node.
func (w *Wire) LeaveCluster(c *guest.Cluster) error {
	if len(c.Residents()) > 0 {
		return nil
	}
	return errors.Join(ignoreClosed(w.Plane.RemoveCluster(c.Name)), w.forgetGateways(c.Name))
}

// LeaveGuest removes the cards of a guest from the data plane.
func (w *Wire) LeaveGuest(g *guest.Guest) error {
	return ignoreClosed(w.Plane.Leave(g.Cluster, g.Spec.Name))
}

// Known holds the cards of a cluster's guests that are already joined to the data plane.
type Known map[fabric.PortKey]fabric.PortStatus

// RejoinCluster makes sure that the data plane has a cluster with its incarnation. epoch is the one that
// the cluster's guests have reached. RejoinCluster returns the cards that are already joined. When the
// others have been joined by RejoinGuest, the caller must call ConnectCluster.
func (w *Wire) RejoinCluster(c *guest.Cluster, epoch uint64) (Known, error) {
	rec := c.Record()
	if err := w.Plane.ContinueCluster(c.Name, rec.Epoch, epoch); err != nil {
		return nil, err
	}
	stats, err := w.Plane.ClusterStats(c.Name)
	if err != nil {
		return nil, err
	}
	known := Known{}
	for _, p := range stats.Ports {
		known[p.PortKey] = p
	}
	return known, nil
}

// ConnectCluster makes sure that a cluster on the data plane has its peers and uplinks. The other nodes
// may have kept frames for the guests, which arrive from then on.
//
// Preconditions: RejoinGuest was called for all guests.
func (w *Wire) ConnectCluster(c *guest.Cluster) error {
	rec := c.Record()
	stats, err := w.Plane.ClusterStats(c.Name)
	if err != nil {
		return err
	}
	if err := w.OpenUplinks(rec, stats.Uplinks); err != nil {
		// The guests can run without their uplink.
		w.Host.Log.Error("cannot reopen an uplink", "cluster", c.Name, "error", err)
	}
	w.TryFence()
	// Last, because guests and peers then send the frames that they have kept, also to the uplinks.
	return w.Plane.SetPeers(c.Name, peersOf(rec))
}

// KeepPeers closes the links to the peers of a cluster for which wanted returns false, and opens those to the others.
func (w *Wire) KeepPeers(c *guest.Cluster, wanted func(node string) bool) error {
	peers := slices.DeleteFunc(peersOf(c.Record()), func(p fabric.Peer) bool { return !wanted(p.Node) })
	return Fault(w.Plane.SetPeers(c.Name, peers))
}

func peersOf(rec journal.Cluster) []fabric.Peer {
	peers := make([]fabric.Peer, 0, len(rec.Peers))
	for node, addr := range rec.Peers {
		peer := fabric.Peer{Node: node, Address: addr}
		for _, card := range rec.Cards[node] {
			peer.Cards = append(peer.Cards, fabric.Card{Network: card.Network, MAC: card.MAC})
		}
		peers = append(peers, peer)
	}
	return peers
}

// RejoinGuest joins the cards of a guest with a machine to the data plane, gated. It does not join the
// cards in known again, but completes what an earlier attempt has left undone. It returns the number of
// frames injected for the guest, including earlier ones.
func (w *Wire) RejoinGuest(c *guest.Cluster, g *guest.Guest, known Known) (injected uint64, err error) {
	for _, n := range FabricCards(g.Spec) {
		have, joined := known[fabric.PortKey{Guest: g.Spec.Name, NIC: n.Name}]
		if !joined {
			if err := w.rejoinCard(g, n); err != nil {
				return injected, err
			}
		}
		count := have.Injected
		if count == 0 && !c.Record().Released {
			if count, err = w.injectKept(g, n); err != nil {
				return injected, err
			}
		}
		injected += count
	}
	return injected, w.Belongs(g)
}

// rejoinCard joins a card to the data plane with copies of the sockets that QEMU has.
func (w *Wire) rejoinCard(g *guest.Guest, n *api.NICSpec) error {
	unavailable := func(err error) error {
		select {
		case <-g.Machine.Exited():
			err = errors.Join(vmm.ErrGone, err)
		default:
		}
		return fmt.Errorf("get the sockets of card %s from QEMU: %w", n.Name, err)
	}
	if n.Kernel {
		tap, err := tapOf(g, n)
		if err != nil {
			return unavailable(err)
		}
		return w.joinTap(g, n, tap)
	}
	near, far, err := g.Machine.NICFiles(n.Name)
	if err != nil {
		return unavailable(err)
	}
	return w.JoinCard(g, n, near, far)
}

// Belongs registers the process of a guest and its output files with the data plane. It skips
// adopted guests, which somebody else manages and which have no card on the fabric.
func (w *Wire) Belongs(g *guest.Guest) error {
	output := g.Owner().Output()
	if len(output) == 0 {
		return nil
	}
	return w.Plane.Belongs(g.Cluster, g.Spec.Name, dataplane.Process{
		PID: g.Machine.PID(), Output: output, OutputBytes: w.ConsoleBytes,
	})
}

// FabricCards returns the cards of a guest that are on the fabric. The others are TAP devices on a
// bridge, which only QEMU uses.
func FabricCards(spec *api.GuestSpec) []*api.NICSpec {
	var cards []*api.NICSpec
	for _, n := range spec.Nics {
		if n.Bridge == "" {
			cards = append(cards, n)
		}
	}
	return cards
}

// ForgetUnknown removes clusters and guests from the data plane that are not in the journal. It also
// removes clusters of another incarnation and those without guests on this node.
func (w *Wire) ForgetUnknown(clusters map[string]journal.Cluster, guests []journal.Guest) error {
	known, err := w.Plane.Clusters()
	if err != nil {
		return err
	}
	ours := map[string]map[string]bool{}
	for _, g := range guests {
		if ours[g.Cluster] == nil {
			ours[g.Cluster] = map[string]bool{}
		}
		ours[g.Cluster][g.Name] = true
	}
	for name, since := range known {
		if ours[name] == nil || clusters[name].Epoch != since {
			w.Host.Log.Warn("removing a cluster from the data plane that is not in the journal", "cluster", name, "epoch", since)
			if err := w.Plane.RemoveCluster(name); err != nil {
				return err
			}
			continue
		}
		stats, err := w.Plane.ClusterStats(name)
		if err != nil {
			return err
		}
		for _, p := range stats.Ports {
			if ours[name][p.Guest] {
				continue
			}
			w.Host.Log.Warn("removing a guest from the data plane that is not in the journal", "cluster", name, "guest", p.Guest)
			if err := w.Plane.Leave(name, p.Guest); err != nil {
				return err
			}
		}
	}
	return nil
}

// Ungate opens the ingress of a guest's cards.
func (w *Wire) Ungate(g *guest.Guest) error {
	if len(g.NICs) == 0 {
		return nil
	}
	err := w.Plane.Ungate(g.Cluster, g.Spec.Name)
	if err != nil {
		_ = FreeWrites(g) // err says more
	}
	return Fault(err)
}

// Fault gives an error of the fabric its class.
func Fault(err error) error {
	switch {
	case errors.Is(err, fabric.ErrNotDrained):
		return fault.Wrap(fault.Deadline, err, "")
	case errors.Is(err, fabric.ErrOrphan), errors.Is(err, fabric.ErrChannelFull), errors.Is(err, fabric.ErrStale),
		errors.Is(err, fabric.ErrClosed), errors.Is(err, fabric.ErrOverrun):
		return fault.Wrap(fault.Aborted, err, "") // the next round may well succeed
	case errors.Is(err, fabric.ErrUnknownCluster):
		return fault.Wrap(fault.NotFound, err, "")
	default:
		return err
	}
}
