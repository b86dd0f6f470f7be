package guest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/vmm"
)

const (
	// stallPoll is the interval at which the agent looks for guests that a disk error has stopped.
	// It polls because monitor events are lost while no agent is connected. One status query takes
	// a tenth of a millisecond.
	stallPoll = time.Second

	// A stopped guest is resumed after firstRetry, then after twice as long each time, up to
	// longestRetry, and as soon as roomGrown more bytes are free. If its disk is still full, QEMU
	// stops the guest again, and no data is lost.
	firstRetry   = time.Second
	longestRetry = 30 * time.Second
	roomGrown    = 1 << 20

	// roomLeft is the free space, in bytes, above which a file system does not count as full. A
	// disk that still found no space has then reached its quota.
	roomLeft = 1 << 20

	// askWidth bounds how many monitors are queried at once.
	askWidth = 16
)

// stall describes a guest that QEMU has stopped because the host could not carry out a request to
// one of the guest's disks.
type stall struct {
	since  time.Time
	reason string        // reason for the operator; follows "stands still: "
	class  fault.Class   // class of the error when a call needs the guest to run
	wait   time.Duration // time between the last attempt to resume the guest and next
	next   time.Time     // time of the next attempt to resume the guest
	room   uint64        // free space at the last attempt, in bytes
}

// WatchDisks looks for guests that a disk error has stopped until ctx ends. It reports them and
// keeps trying to resume them.
func (h *Host) WatchDisks(ctx context.Context) {
	ticker := time.NewTicker(stallPoll)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		var g errgroup.Group
		g.SetLimit(askWidth)
		for _, c := range h.Clusters() {
			if !c.Running() {
				continue
			}
			for _, guest := range c.Guests() {
				if guest.Owner().mayHaveDisks() {
					g.Go(func() error { h.lookAtDisks(ctx, c, guest); return nil })
				}
			}
		}
		_ = g.Wait() // the functions return no errors
	}
}

// lookAtDisks checks whether a disk error has stopped a guest, and resumes the guest when due.
func (h *Host) lookAtDisks(ctx context.Context, c *Cluster, g *Guest) {
	ctx, cancel := context.WithTimeout(ctx, StatusBudget)
	defer cancel()
	log := h.Log.With("cluster", c.Name, "guest", g.Spec.Name)
	status, err := g.Machine.Status(ctx)
	if err != nil {
		return // the next call that needs the monitor reports the error
	}
	s := c.stallOf(g)
	switch {
	case status != vmm.StatusIOError && s == nil:
	case status != vmm.StatusIOError:
		c.endStall(g)
		h.Tell()
		log.Info("guest is no longer stopped by a disk error", "status", status.String(), "stood-still", time.Since(s.since).Round(time.Millisecond))
	case s == nil:
		s = h.newStall(ctx, g)
		c.setStall(g, s)
		h.Tell()
		log.Error("a disk error has stopped the guest", "reason", s.reason)
	case g.Owner().retryDue(s):
		h.retry(ctx, c, g, *s)
	}
}

// newStall asks the machine which disk errors have stopped the guest.
func (h *Host) newStall(ctx context.Context, g *Guest) *stall {
	s := &stall{since: time.Now(), wait: firstRetry, class: fault.NoSpace, room: roomFor(g)}
	s.next = s.since.Add(s.wait)
	disks, err := g.Machine.DiskErrors(ctx)
	var reasons []string
	for _, d := range disks {
		if !d.NoSpace {
			s.class = fault.Invalid
		}
		reasons = append(reasons, diskReason(g, d))
	}
	s.reason = strings.Join(reasons, ", ")
	if len(reasons) == 0 { // the guest runs again already, or its monitor does not answer
		h.Log.Debug("disk errors unknown", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		s.reason = unknownStall
	}
	return s
}

const (
	unknownStall = "the node could not read or write one of its disks"
	quotaReached = "its quota of" // marks the reason of a disk without quota left; no name contains spaces
)

// diskReason describes the error of a disk for the operator.
func diskReason(g *Guest, d vmm.DiskError) string {
	if !d.NoSpace {
		return fmt.Sprintf("disk %s: the node cannot read or write its image", d.Disk)
	}
	return fmt.Sprintf("disk %s: %s", d.Disk, g.Owner().noSpaceReason(d.Disk))
}

// roomFor returns the free space on the file system of a guest's overlays, in bytes.
func roomFor(g *Guest) uint64 {
	var fs unix.Statfs_t
	if err := unix.Statfs(g.Dir, &fs); err != nil {
		return 0
	}
	return fs.Bavail * uint64(fs.Bsize)
}

// due reports whether the agent should try to resume the guest now.
func (s *stall) due(g *Guest) bool {
	return !time.Now().Before(s.next) || s.class == fault.NoSpace && roomFor(g) >= s.room+roomGrown
}

// retry resumes a guest. QEMU then repeats the disk request that has failed.
func (h *Host) retry(ctx context.Context, c *Cluster, g *Guest, s stall) {
	s.wait, s.room = min(2*s.wait, longestRetry), roomFor(g)
	s.next = time.Now().Add(s.wait)
	c.setStall(g, &s)
	err := g.Machine.Continue(ctx)
	h.Log.Debug("tried to resume a guest after a disk error", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
}

// stallOf returns the disk error that has stopped a guest, or nil.
func (c *Cluster) stallOf(g *Guest) *stall {
	c.mu.Lock()
	defer c.mu.Unlock()
	return g.stall
}

// setStall records the disk error that has stopped a guest. It does nothing if the guest has ended
// or was set aside while its monitor was being asked.
func (c *Cluster) setStall(g *Guest, s *stall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.state.allows(stalled) {
		c.move(g, stalled)
		g.stall = s
	}
}

// endStall makes a guest healthy if it is still stalled.
func (c *Cluster) endStall(g *Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.state == stalled {
		c.move(g, healthy)
	}
}

// StallReason returns, in words, which disk error has stopped a guest.
func (c *Cluster) StallReason(g *Guest) string {
	if s := c.stallOf(g); s != nil {
		return s.reason
	}
	return unknownStall
}

// StallFault returns the error for a call that needs a guest to run although a disk error has
// stopped it.
func (h *Host) StallFault(ctx context.Context, c *Cluster, g *Guest) error {
	s := c.stallOf(g)
	if s == nil {
		s = h.newStall(ctx, g)
	}
	return fault.New(s.class, "guest %s on node %s stands still: %s; %s", g.Spec.Name, h.Node, s.reason, g.Owner().stallAdvice(s))
}

// Continue resumes a guest. If a disk error stops the guest again at once, that is not an error of
// this call: WatchDisks takes care of such guests.
func (h *Host) Continue(ctx context.Context, g *Guest) error {
	err := g.Machine.Continue(ctx)
	if errors.Is(err, vmm.ErrIOError) {
		h.Log.Warn("a disk error stopped the guest as soon as it was resumed", "cluster", g.Cluster, "guest", g.Spec.Name)
		return nil
	}
	return err
}

// StatusBudget bounds one query of a guest's run state. A monitor that does not answer must not
// delay the report on the other guests.
const StatusBudget = time.Second

// ResumeBudget bounds one attempt to resume guests. Each attempt gets the whole budget. The round's
// state machine repeats the attempt.
const ResumeBudget = 5 * time.Second
