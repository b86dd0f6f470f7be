package wire

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
	"fermata/vmm/process"
	"fermata/vmm/qemu"
)

// Renewal is a coordinator's answer to a registration.
type Renewal struct {
	Lease    fencer.Lease                 // begins before the node has described itself for the registration
	Withheld []*api.SupersededIncarnation // incarnations before these do not get the lease
}

// covers reports whether an incarnation gets the lease.
func (r Renewal) covers(cluster string, epoch uint64) bool {
	return r.Lease.TTL > 0 && !slices.ContainsFunc(r.Withheld, func(s *api.SupersededIncarnation) bool {
		return s.GetCluster() == cluster && epoch < s.GetBeforeEpoch()
	})
}

// presumedTTL is the length of a lease that nobody remembers, because agent and data plane have both
// died. Such a lease counts as just expired.
const presumedTTL = 10 * time.Second

// alias returns the alias of the TAP devices of an incarnation.
func (w *Wire) alias(rec journal.Cluster) string {
	return fmt.Sprintf("fermata: cluster %s, epoch %d, on node %s", rec.Name, rec.Epoch, w.Host.Node)
}

// Renew renews the leases of the node's clusters, and ends their isolation.
func (w *Wire) Renew(r Renewal) error {
	w.leases.Lock()
	w.renewal = r
	w.leases.Unlock()
	return w.Fence()
}

// Fence gives the fencers of the agent and the data plane their orders. It must be called before new
// guests run, after an uplink was opened, and after guests were destroyed.
func (w *Wire) Fence() error {
	w.leases.Lock()
	defer w.leases.Unlock()
	var orders []fencer.Order
	for _, c := range w.Host.Clusters() {
		if c.Record().Fencing != fencing.Off && len(c.All()) > 0 {
			orders = append(orders, w.order(c))
		}
	}
	if len(orders) == 0 && w.unfenced {
		return nil
	}
	// The data plane comes first: the agent may die right after it has connected guests again.
	err := w.Plane.Fence(orders)
	if len(orders) == 0 && errors.Is(err, fabric.ErrMalformed) {
		err = nil // it is of an earlier version, which has no orders
	}
	w.unfenced = len(orders) == 0 && err == nil
	return errors.Join(err, w.Fencer.Set(orders))
}

// TryFence is Fence for callers that must go on after an error. The next renewal tries again.
func (w *Wire) TryFence() {
	if err := w.Fence(); err != nil {
		w.Host.Log.Error("cannot apply the leases of clusters", "error", err)
	}
}

// order returns the order for a cluster, with the newest lease that covers it.
//
// Preconditions: leases is held.
func (w *Wire) order(c *guest.Cluster) fencer.Order {
	rec := c.Record()
	o, known := find(w.Fencer.Orders(), c.Name, rec.Epoch)
	if !known {
		inherited, _ := w.Plane.Orders() // without them, the guests are isolated until the next renewal
		o, known = find(inherited, c.Name, rec.Epoch)
	}
	if !known {
		o = fencer.Order{Cluster: c.Name, Epoch: rec.Epoch, Policy: rec.Fencing, Alias: w.alias(rec)}
		o.Lease = fencer.Lease{Begun: fencer.Now() - presumedTTL, TTL: presumedTTL}
	}
	if w.renewal.covers(c.Name, rec.Epoch) {
		o.Lease = w.renewal.Lease
	}
	add := func(g *guest.Guest, s qemu.State) {
		p := fencer.Guest{ID: process.ID{PID: s.PID, Started: s.Started, BootID: s.BootID}, Adopted: g.Adopted()}
		if s.PID != 0 && !slices.Contains(o.Guests, p) {
			o.Guests = append(slices.Clip(o.Guests), p)
		}
	}
	for _, g := range c.Guests() {
		add(g, g.Machine.State())
	}
	for _, g := range c.Lost() { // such as one that was stopped when this agent started
		add(g, g.Process)
	}
	return o
}

func find(orders []fencer.Order, cluster string, epoch uint64) (fencer.Order, bool) {
	for _, o := range orders {
		if o.Cluster == cluster && o.Epoch == epoch {
			return o, true
		}
	}
	return fencer.Order{}, false
}
