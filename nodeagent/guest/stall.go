package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/vmm"
)

const (
	// stallPoll is the interval at which the agent looks for stalled guests.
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
// one of the guest's disks, or because the guest or KVM has failed. The guest has not ended: its QEMU
// still exists, and somebody may resume or reset it.
type stall struct {
	failed bool    // the cause is not a disk error, so the agent does not try to resume the guest
	spoilt bool    // a flush has failed although there was room; see flushFails
	outage *outage // nil unless the guest awaits a base image
	since  time.Time
	reason string        // reason for the operator; follows "is paused: "
	class  fault.Class   // class of the error when a call needs the guest to run
	wait   time.Duration // time between the last attempt to resume the guest and next
	next   time.Time     // time of the next attempt to resume the guest
	room   uint64        // free space at the last attempt, in bytes
}

// WatchStalls looks for stalled guests until ctx ends. It reports them, and keeps trying to resume
// those that a disk error has stopped.
func (h *Host) WatchStalls(ctx context.Context) {
	ticker := time.NewTicker(stallPoll)
	defer ticker.Stop()
	var attendants sync.WaitGroup
	defer attendants.Wait()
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
				if !guest.Marks().Frozen {
					g.Go(func() error {
						h.lookAtReads(guest, time.Now())
						h.lookAt(ctx, c, guest)
						h.attend(ctx, &attendants, c, guest)
						return nil
					})
				}
			}
		}
		_ = g.Wait() // the functions return no errors
	}
}

// lookAt checks whether a guest has stalled, and resumes the guest when due.
func (h *Host) lookAt(ctx context.Context, c *Cluster, g *Guest) {
	ctx, cancel := context.WithTimeout(ctx, StatusBudget)
	defer cancel()
	log := h.Log.With("cluster", c.Name, "guest", g.Spec.Name)
	known := c.stallOf(g)
	status, now, err := h.askStall(ctx, c, g)
	if err != nil {
		return // the next call that needs the monitor reports the error
	}
	switch {
	case now == nil && known == nil:
	case now == nil:
		c.endStall(g)
		h.Tell()
		log.Info("guest is no longer stalled", "status", status.String(), "stood-still", time.Since(known.since).Round(time.Millisecond))
	case !now.failed && known != nil && known.outage != nil: // see attend
	case now != known:
		c.setStall(g, now)
		h.reportStall(g, now)
	case !now.failed && g.Owner().retryDue(now):
		h.retry(ctx, c, g, *now)
	}
}

func (h *Host) reportStall(g *Guest, s *stall) {
	h.Tell()
	h.Log.Error("guest has stalled", "cluster", g.Cluster, "guest", g.Spec.Name, "reason", s.reason, "advice", g.Owner().stallAdvice(s))
}

// askStall returns the status of a guest, and its stall or nil. That is the recorded stall as long as
// its cause is the same.
func (h *Host) askStall(ctx context.Context, c *Cluster, g *Guest) (vmm.Status, *stall, error) {
	status, err := g.Machine.Status(ctx)
	switch {
	case err != nil:
		return status, nil, err
	case status == vmm.StatusIOError:
		return status, h.diskStall(ctx, c, g), nil
	case status != vmm.StatusFailed:
		return status, nil, nil
	}
	why, err := g.Machine.Failure(ctx)
	if err != nil || why == "" {
		return status, nil, err
	}
	if s := c.stallOf(g); s != nil && s.reason == why {
		return status, s, nil
	}
	return status, &stall{since: time.Now(), reason: why, class: fault.Invalid, failed: true}, nil
}

// diskStall returns the stall of a guest that a disk error has stopped. If none is recorded, it asks
// the machine for the errors.
func (h *Host) diskStall(ctx context.Context, c *Cluster, g *Guest) *stall {
	if s := c.stallOf(g); s != nil && !s.failed {
		return s
	}
	disks, err := g.Machine.DiskErrors(ctx)
	if len(disks) == 0 { // the guest runs again already, or its monitor does not answer
		h.Log.Debug("disk errors unknown", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
	}
	return stallFor(g, disks)
}

// stallFor returns a new stall for the errors of a guest's disks.
func stallFor(g *Guest, disks []vmm.DiskError) *stall {
	s := &stall{since: time.Now(), wait: firstRetry, class: fault.NoSpace, room: roomFor(g)}
	s.next = s.since.Add(s.wait)
	var reasons []string
	for _, d := range disks {
		if awaitsImage(g, d) {
			s.outage, reasons = &outage{}, append(reasons, imageReason(d))
			continue
		}
		if !d.NoSpace {
			s.class = fault.Invalid
		}
		reasons = append(reasons, diskReason(g, d))
	}
	if s.outage != nil {
		s.class = fault.Unavailable
	}
	s.reason = cmp.Or(strings.Join(reasons, ", "), unknownStall)
	return s
}

const (
	unknownStall = "the node could not read or write one of its disks"
	spoiltReason = "the node cannot flush one of its disks"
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
	if _, shared := g.readsSharedImages(); shared && !s.spoilt { // by now, the cause may be another
		disks, err := g.Machine.DiskErrors(ctx)
		if err != nil {
			return
		}
		if now := stallFor(g, disks); now.outage != nil {
			c.setStall(g, now)
			h.reportStall(g, now)
			return
		}
	}
	s.wait, s.room = min(2*s.wait, longestRetry), roomFor(g)
	s.next = time.Now().Add(s.wait)
	if !s.spoilt && s.room > roomLeft && !strings.Contains(s.reason, quotaReached) && flushFails(ctx, g) {
		s.spoilt, s.reason = true, spoiltReason
		defer h.Tell()
		h.Log.Error("guest cannot continue", "cluster", c.Name, "guest", g.Spec.Name, "advice", g.Owner().stallAdvice(&s))
	}
	c.setStall(g, &s)
	err := g.Machine.Continue(ctx)
	h.Log.Debug("tried to resume a guest after a disk error", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
}

// flushFails reports whether QEMU answers a flush of the guest's disks with an error. After one failed
// fdatasync(2), the kernel may have dropped the guest's data, so QEMU fails every later flush of that file
// (page_cache_inconsistent in block/file-posix.c).
func flushFails(ctx context.Context, g *Guest) bool {
	ctx, cancel := context.WithTimeout(ctx, StatusBudget/2) // leaves time to resume the guest
	defer cancel()
	err := g.Machine.FlushAside(ctx)
	return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EIO)
}

// Failure returns why the guest has failed although its QEMU lives on, as of the latest look for stalls, or "".
func (g *Guest) Failure() string {
	if s := g.incarnation.cluster.stallOf(g); s != nil && s.failed {
		return s.reason
	}
	return ""
}

// stallOf returns the stall of a guest, or nil.
func (c *Cluster) stallOf(g *Guest) *stall {
	c.mu.Lock()
	defer c.mu.Unlock()
	return g.stall
}

// setStall records the stall of a guest. It does nothing if the guest has ended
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

// explain says why and since when the guest stands still, and what the operator can do.
func (s *stall) explain(g *Guest) string {
	return fmt.Sprintf("%s, noticed at %s; %s", s.reason, clock(s.since), g.Owner().stallAdvice(s))
}

// refusal returns the error for a call that needs the guest to run.
func (s *stall) refusal(g *Guest, node string) error {
	return fault.New(s.class, "guest %s on node %s is paused: %s", g.Spec.Name, node, s.explain(g))
}

// Status returns the status of a guest's machine and, if the guest has stalled, an explanation for
// the operator.
func (h *Host) Status(ctx context.Context, c *Cluster, g *Guest) (_ vmm.Status, explanation string, _ error) {
	status, s, err := h.askStall(ctx, c, g)
	if s == nil {
		return status, "", err
	}
	return status, s.explain(g), nil
}

// StallFault returns the error for a call that needs a guest to run although a disk error has
// stopped it.
func (h *Host) StallFault(ctx context.Context, c *Cluster, g *Guest) error {
	return h.diskStall(ctx, c, g).refusal(g, h.Node)
}

// RefuseStopped returns the error for a checkpoint of a guest that does not run, or nil if it runs or
// an injected fault holds it.
func (h *Host) RefuseStopped(ctx context.Context, c *Cluster, g *Guest) error {
	if err := g.TakeTurn(ctx); err != nil {
		return err
	}
	defer g.EndTurn()
	switch status, s, err := h.askStall(ctx, c, g); {
	case err != nil:
		return fmt.Errorf("guest %s: %w", g.Spec.Name, err)
	case s != nil:
		return s.refusal(g, h.Node)
	case status != vmm.StatusRunning && !(status == vmm.StatusPaused && g.Held()):
		return fault.New(fault.Invalid, "guest %s on node %s is %s; only running guests can be checkpointed", g.Spec.Name, h.Node, status)
	}
	return nil
}

// Continue resumes a guest. If a disk error stops the guest again at once, that is not an error of
// this call: WatchStalls takes care of such guests.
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
