package fabric

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// PortStatus holds the key and the counters of a NIC.
type PortStatus struct {
	PortKey
	PortStats
}

// Clusters returns, for each cluster of the fabric, the epoch in which its incarnation
// began.
func (f *Fabric) Clusters() (map[string]uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, ErrClosed
	}
	clusters := map[string]uint64{}
	for name, c := range f.clusters {
		clusters[name] = c.since
	}
	return clusters, nil
}

// Incarnation returns Config.Incarnation.
func (f *Fabric) Incarnation() string { return f.cfg.Incarnation }

// Join is Attach for callers that use the NIC's key instead of the Port in later calls.
func (f *Fabric) Join(cfg PortConfig) error {
	_, err := f.Attach(cfg)
	return err
}

// Leave detaches all NICs of a guest. A guest without NICs is not an error.
func (f *Fabric) Leave(cluster, guest string) error {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return ignoreUnknown(err)
	}
	var errs []error
	for _, p := range c.portsOf(guest) {
		errs = append(errs, c.kernelOf(p).leave(p.Key()), p.Detach())
	}
	return errors.Join(errs...)
}

// Inject puts the recorded frames of a checkpoint at the front of a gated NIC's queue; see
// Port.Inject.
func (f *Fabric) Inject(cluster string, nic PortKey, frames [][]byte) error {
	ports, err := f.portsOf(cluster, nic.Guest)
	if err != nil {
		return fmt.Errorf("inject %d frames into nic %s of cluster %s: %w", len(frames), nic, cluster, err)
	}
	for _, p := range ports {
		if p.Key() == nic {
			return p.Inject(frames)
		}
	}
	return fmt.Errorf("inject %d frames into nic %s of cluster %s: %w", len(frames), nic, cluster, ErrUnknownNIC)
}

// Gate closes the ingress of all NICs of a guest; see Port.Gate. If the caller does not open
// them within limit, it has died or hangs, and they open automatically. early reports how
// long frames that were sent after the open cut had already waited for the guest.
func (f *Fabric) Gate(cluster, guest string, limit time.Duration) (early time.Duration, err error) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return 0, fmt.Errorf("gate guest %s of cluster %s: %w", guest, cluster, err)
	}
	ports := c.portsOf(guest)
	c.limitGate(guest, ports, limit)
	for _, p := range ports {
		early = max(early, p.Stats().EarlyFor)
		if err := p.Gate(); err != nil {
			return early, err
		}
	}
	return early, nil
}

// Ungate opens the ingress of all NICs of a guest; see Port.Ungate. A guest without NICs is
// not an error.
func (f *Fabric) Ungate(cluster, guest string) error {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return ignoreUnknown(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.openGates(guest)
	return nil
}

// Drain waits, at most for budget, until a guest has taken the frames that are in flight to
// its NICs; see Port.Drain. undrained is the number of NICs that still have frames in flight.
//
// On error ErrNotDrained: the fabric has not switched enough of the frames that the guest
// has sent; stopping the guest now may lose one.
func (f *Fabric) Drain(ctx context.Context, cluster, guest string, budget time.Duration) (undrained int, err error) {
	ports, err := f.portsOf(cluster, guest)
	if err != nil {
		return 0, fmt.Errorf("drain guest %s of cluster %s: %w", guest, cluster, err)
	}
	until := time.Now().Add(budget)
	for _, p := range ports {
		until, err = drainUntil(ctx, until, budget, p.Drain)
		switch {
		case errors.Is(err, ErrUndrained):
			undrained++
		case err != nil:
			return undrained, err
		}
	}
	return undrained, nil
}

// stoodStill is how late this process must notice a deadline before it concludes that it
// was not running, because it or its machine was stopped.
const stoodStill = 250 * time.Millisecond

// drainUntil drains a NIC and returns the deadline for the others. If this process itself
// was stopped, the deadline may have passed without giving the guest a chance to take its
// frames. One frame may then be inside QEMU, where stopping the guest would lose it. In that
// case, drainUntil starts the budget again.
func drainUntil(ctx context.Context, until time.Time, budget time.Duration, drain func(context.Context) error) (time.Time, error) {
	for {
		limited, cancel := context.WithDeadline(ctx, until)
		err := drain(limited)
		cancel()
		if !errors.Is(err, ErrUndrained) || time.Since(until) <= stoodStill || ctx.Err() != nil {
			return until, err
		}
		until = time.Now().Add(budget)
	}
}

// PassCut sets a stopped guest's point on the cut: it takes back the frames that the guest
// has not read from its NICs (Port.Reclaim), then calls Recolour. It is a single call
// because the guest is paused until it returns.
func (f *Fabric) PassCut(ctx context.Context, cluster string, epoch uint64, guest string) error {
	ports, err := f.portsOf(cluster, guest)
	if err != nil {
		return cutError("cut guest "+guest, cluster, epoch, err)
	}
	for _, p := range ports {
		if _, err := p.Reclaim(); err != nil {
			return cutError("cut guest "+guest, cluster, epoch, err)
		}
	}
	return f.Recolour(ctx, cluster, epoch, guest)
}

// Abandon cleans up after a user of the fabric that has died. It ends open cuts and opens
// the gates that Gate has closed. The gates of guests that were attached with closed gates
// and never released stay closed.
func (f *Fabric) Abandon() {
	f.mu.Lock()
	clusters := slices.Collect(maps.Values(f.clusters))
	f.mu.Unlock()
	for _, c := range clusters {
		c.mu.Lock()
		gated := slices.Collect(maps.Keys(c.gates))
		var epoch uint64
		if c.cut != nil {
			epoch = c.cut.epoch
		}
		c.mu.Unlock()
		for _, guest := range gated {
			_ = f.Ungate(c.name, guest) // fails only if the fabric has ended
		}
		f.EndCut(c.name, epoch)
	}
}

// limitGate arranges for the gates of a guest to open after limit, unless openGates or
// another limitGate is called before. It does nothing if the gates have been closed since
// the guest was attached.
func (c *cluster) limitGate(guest string, ports []*Port, limit time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	if old := c.gates[guest]; old != nil {
		old.Stop()
	} else if slices.ContainsFunc(ports, func(p *Port) bool { return p.CheckGated() == nil }) {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(limit, func() {
		c.mu.Lock()
		due := c.gates[guest] == timer
		if due {
			c.openGates(guest) // before mu is released: a later Gate must not be undone
		}
		c.mu.Unlock()
		if due {
			c.fabric.log.Error("the agent has not reopened the gate of a guest in time: opened it", "cluster", c.name, "guest", guest, "limit", limit)
		}
	})
	c.gates[guest] = timer
}

// openGates opens the gates of a guest and cancels their limit.
//
// Preconditions: mu is held.
func (c *cluster) openGates(guest string) {
	if t := c.gates[guest]; t != nil {
		t.Stop()
		delete(c.gates, guest)
	}
	for key, p := range c.ports {
		if key.Guest == guest {
			p.Ungate()
		}
	}
}

func (f *Fabric) portsOf(cluster, guest string) ([]*Port, error) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return nil, err
	}
	return c.portsOf(guest), nil
}

// ignoreUnknown returns err unless it means that the cluster is unknown.
func ignoreUnknown(err error) error {
	if errors.Is(err, ErrUnknownCluster) {
		return nil
	}
	return err
}

// portStatus returns all NICs of the cluster, in the order of their names.
func (c *cluster) portStatus() []PortStatus {
	var all []PortStatus
	for _, p := range c.allPorts() {
		stats := p.Stats()
		stats.Dropped.Tap += c.kernelOf(p).dropped(p.Key())
		all = append(all, PortStatus{p.Key(), stats})
	}
	return all
}
