// Package fencer keeps guests from reaching the world after their lease has expired. Package
// protocol/fencing says when.
//
// To isolate a cluster, a Fencer takes its TAP devices down: uplinks, and cards on bridges. The guests
// keep running, and still reach each other. Adopted guests have networks and disks that Fermata does
// not control, so their processes are stopped.
//
// The agent and the data plane each have a Fencer with the same orders. Either is enough, so guests
// are fenced in time even if one of the two processes is dead or stopped.
package fencer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/protocol/fencing"
	"fermata/vmm"
	"fermata/vmm/process"
)

// Order says how and when the guests of one incarnation of a cluster are fenced.
type Order struct {
	Cluster string         `json:"cluster"`
	Epoch   uint64         `json:"epoch"` // in which the incarnation began
	Policy  fencing.Policy `json:"policy"`
	Lease   Lease          `json:"lease"`
	Alias   string         `json:"alias"` // of the cluster's TAP devices (IFLA_IFALIAS)
	Guests  []Guest        `json:"guests"`
}

// Guest is the process of a guest.
type Guest struct {
	process.ID
	Adopted bool
}

// Lease is the time for which guests may reach the world.
type Lease struct {
	Begun time.Duration `json:"begun"` // by Now
	TTL   time.Duration `json:"ttl"`
}

// Now returns the time since this machine was booted. Unlike Go's monotonic clock, it is the same in all
// processes, and continues while the machine is suspended (clock_gettime(2)).
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(err) // Linux has had this clock since 2.6.39
	}
	return time.Duration(ts.Nano())
}

// lookEvery is the longest time between two looks at the orders. It is less than fencing.Reaction.
const lookEvery = 200 * time.Millisecond

// Fencer carries out orders.
//
// Concurrency: safe for use by several goroutines.
type Fencer struct {
	log  hclog.Logger  // immutable
	wake chan struct{} // buffered 1; receives a value when the orders have changed

	orders atomic.Pointer[[]Order] // those of clusters, for Fenced

	mu       sync.Mutex
	clusters []*cluster // guarded by mu
}

// cluster is an order and what has been done about it.
type cluster struct {
	Order
	state    fencing.State
	isolated time.Duration // since when, unless the state is Connected
	problem  string        // the latest error that was logged
}

// New returns a Fencer without orders.
func New(log hclog.Logger) *Fencer { return &Fencer{log: log, wake: make(chan struct{}, 1)} }

// Set replaces all orders, and carries them out before it returns. Guests whose order is dropped stay as
// they are: an adopted guest that was replaced must not run again.
func (f *Fencer) Set(orders []Order) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.orders.Store(new(slices.Clone(orders)))
	before := f.clusters
	f.clusters = nil
	var errs []error
	for _, o := range orders {
		c := &cluster{Order: o}
		i := slices.IndexFunc(before, func(c *cluster) bool { return c.Cluster == o.Cluster && c.Epoch == o.Epoch })
		if i >= 0 {
			c = before[i]
			c.Order = o
		}
		f.clusters = append(f.clusters, c)
		// The other Fencer may have stopped adopted guests that this one does not know yet.
		errs = append(errs, f.enforce(c, i < 0))
	}
	select {
	case f.wake <- struct{}{}:
	default:
	}
	return errors.Join(errs...)
}

// Orders returns the present orders.
func (f *Fencer) Orders() (orders []Order) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.clusters {
		orders = append(orders, c.Order)
	}
	return orders
}

// Isolated returns the names of the clusters whose guests are isolated or have been ended.
func (f *Fencer) Isolated() (names []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.clusters {
		if c.state != fencing.Connected {
			names = append(names, c.Cluster)
		}
	}
	return names
}

// Fenced reports whether the lease of a cluster has expired. It takes no lock, so the switch can ask for
// each frame that is to leave through a gateway.
func (f *Fencer) Fenced(cluster string) bool {
	orders := f.orders.Load()
	return orders != nil && slices.ContainsFunc(*orders, func(o Order) bool {
		return o.Cluster == cluster && o.Policy.StateAt(Now()-o.Lease.Begun, o.Lease.TTL) != fencing.Connected
	})
}

// Needed reports whether any guest of the orders may still exist.
func (f *Fencer) Needed() bool {
	for _, o := range f.Orders() {
		for _, g := range o.Guests {
			p, err := g.Open()
			if err == nil {
				_ = p.Release() // it was only watched
			}
			if !errors.Is(err, vmm.ErrGone) {
				return true
			}
		}
	}
	return false
}

// Run fences guests when their time has come, until ctx ends.
func (f *Fencer) Run(ctx context.Context) {
	for {
		var due <-chan time.Time
		if wait, hasOrders := f.look(); hasOrders {
			due = time.After(wait)
		}
		select {
		case <-due:
		case <-f.wake:
		case <-ctx.Done():
			return
		}
	}
}

// look fences the clusters whose lease has expired. It does so again each time, in case somebody has
// connected them. It returns when to look next, if there are any orders.
func (f *Fencer) look() (wait time.Duration, hasOrders bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	wait = lookEvery
	for _, c := range f.clusters {
		if left := c.Lease.Begun + c.Lease.TTL - Now(); left > 0 {
			wait = min(wait, left)
		} else if err := f.enforce(c, false); err != nil && err.Error() != c.problem {
			c.problem = err.Error()
			f.log.Error("cannot fence guests, retrying", "cluster", c.Cluster, "error", err)
		}
	}
	return wait, len(f.clusters) > 0
}

// enforce brings a cluster into the state that its lease demands.
//
// Preconditions: mu is held.
func (f *Fencer) enforce(c *cluster, unknown bool) error {
	now, was := Now(), c.state
	if was == fencing.Connected {
		c.isolated = now
	}
	c.state = c.Policy.StateAt(now-c.Lease.Begun, c.Lease.TTL)
	if c.state == fencing.Ended && now-c.isolated < c.Lease.TTL {
		// This process has been stopped, or is new. The lease may have been renewed meanwhile.
		c.state = fencing.Isolated
	}
	errs := []error{setLinks(c.Alias, c.state == fencing.Connected)}
	for _, g := range c.Guests {
		switch {
		case c.state == fencing.Ended:
			errs = append(errs, g.signal(unix.SIGKILL))
		case g.Adopted && c.state == fencing.Isolated:
			errs = append(errs, g.signal(unix.SIGSTOP))
		case g.Adopted && (unknown || was != fencing.Connected):
			errs = append(errs, g.signal(unix.SIGCONT))
		}
	}
	if c.state != was { // last, because the log may block
		f.log.Warn(changes[c.state], "cluster", c.Cluster, "epoch", c.Epoch, "lease-age", (now - c.Lease.Begun).Round(time.Millisecond))
	}
	return errors.Join(errs...)
}

var changes = map[fencing.State]string{
	fencing.Connected: "lease renewed: the guests are no longer isolated",
	fencing.Isolated:  "lease expired: the guests are isolated, because their cluster may be restarted elsewhere",
	fencing.Ended:     "lease expired long ago: the guests are ended",
}

func (g Guest) signal(sig unix.Signal) error {
	p, err := g.Open()
	if errors.Is(err, vmm.ErrGone) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(p.Signal(sig), p.Release())
}

// setLinks sets all network devices with an alias up or down.
func setLinks(alias string, up bool) error {
	links, err := netlink.LinkList()
	if errors.Is(err, netlink.ErrDumpInterrupted) { // devices have changed meanwhile, so some may be missing
		links, err = netlink.LinkList()
	}
	errs := []error{err}
	set := netlink.LinkSetDown
	if up {
		set = netlink.LinkSetUp
	}
	for _, l := range links {
		if a := l.Attrs(); a.Alias == alias && alias != "" && (a.RawFlags&unix.IFF_UP != 0) != up {
			if err := set(l); err != nil && !errors.Is(err, unix.ENODEV) {
				errs = append(errs, fmt.Errorf("switch device %s: %w", a.Name, err))
			}
		}
	}
	return errors.Join(errs...)
}
