package disk

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// Stall and Slow use the device's own limits, which QEMU lifts whenever it drains the disk. A throttle filter learns
// only of drains that begin at or below it, so one below top would make QEMU's main loop wait for its requests.
const (
	throttled = "-limits" // throttle group
	primer    = "-primer" // node that exists for a moment
)

const (
	// debt is what the primer adds to the account of a stalled disk. At one byte a second, it lasts for 12 days.
	debt = 1 << 20

	// fastest is the highest limit that QEMU takes (THROTTLE_VALUE_MAX in include/qemu/throttle.h).
	fastest = 1e15
)

// limits is BlockIOThrottle in qapi/block-core.json. A limit of 0 is none.
type limits struct {
	Device     string `json:"id"`
	Group      string `json:"group"`
	Bytes      uint64 `json:"bps"`
	ReadBytes  uint64 `json:"bps_rd"`
	WriteBytes uint64 `json:"bps_wr"`
	IOPS       uint64 `json:"iops"`
	ReadIOPS   uint64 `json:"iops_rd"`
	WriteIOPS  uint64 `json:"iops_wr"`
	IOBytes    uint64 `json:"iops_size,omitempty"` // a larger request counts as several
}

func (r *rack) setLimits(l limits) *qmp.Call {
	l.Device, l.Group = r.block.QDev, r.id+throttled
	return &qmp.Call{Name: "block_set_io_throttle", Arguments: l}
}

// limit returns the throttle group of our limits, or "" if the disk has none of ours.
func (r *rack) limit() string {
	if group := r.block.Inserted.Group; strings.HasPrefix(group, faultPrefix) {
		return group
	}
	return ""
}

func (r *rack) canLimit(ctx context.Context, f Fault) error {
	switch {
	case f.IO == Flushes:
		return fmt.Errorf("%w: QEMU cannot delay a flush; delay the writes for which the guest waits before it flushes",
			vmm.ErrUnsupported)
	case f.Effect == Slow && (max(f.BytesPerSecond, f.IOPS) > fastest || f.BytesPerSecond == 0 && f.IOPS == 0):
		return fmt.Errorf("%w: a limit must be between 1 and %d", vmm.ErrUnsupported, uint64(fastest))
	case r.block.Inserted.Group != "":
		return fmt.Errorf("%w: its speed is limited already", vmm.ErrDiskBusy)
	case f.Effect == Slow:
		return nil
	}
	has, err := r.disks.Monitor.Has(ctx, "human-monitor-command")
	if err == nil && !has {
		return fmt.Errorf("%w: this QEMU was built without the human monitor, which a stall needs", vmm.ErrUnsupported)
	}
	return err
}

// holdBack begins Stall or Slow.
func (r *rack) holdBack(ctx context.Context, f Fault) error {
	if f.watches() && !r.disk.ReadOnly {
		err := r.needWatchDrivers(ctx)
		if err == nil {
			err = r.watchFor(ctx, stallFile)
		} else if errors.Is(err, vmm.ErrUnsupported) { // no power cut can follow
			err = nil
		}
		if err != nil {
			return err
		}
	}
	var l limits
	bytes, iops := f.BytesPerSecond, f.IOPS
	if f.Effect == Stall {
		// The second limit takes over if drains let so much pass that QEMU's nanoseconds overflow for the first.
		bytes, iops, l.IOBytes = 1, 1, pageBytes
	}
	switch f.IO {
	case Reads:
		l.ReadBytes, l.ReadIOPS = bytes, iops
	case Writes:
		l.WriteBytes, l.WriteIOPS = bytes, iops
	default:
		l.Bytes, l.IOPS = bytes, iops
	}
	r.disks.faults.set(r.disks.faults.limited, r.disk.Name, true)
	if f.Effect == Slow {
		return r.do(ctx, r.timeRequests(noticeable), r.setLimits(l))
	}
	if err := r.do(ctx, r.setLimits(l)); err != nil {
		return err
	}
	r.disks.faults.stalled[r.disk.Name] = r.disks.snapshots
	return r.prime(ctx, f.IO)
}

// Escaped returns the number of requests that the disk has completed in spite of an active Stall, and whether this
// handle has prepared a snapshot meanwhile. since is the result of BeginFault. For other faults, it returns 0.
func (d *Disks) Escaped(ctx context.Context, f Fault, since uint64) (requests uint64, snapshot bool, err error) {
	if f.Effect != Stall {
		return 0, false, nil
	}
	err = d.withRack(ctx, f.Disk, func(r *rack) error {
		if r.limit() == "" {
			return nil
		}
		completed, err := r.struck(ctx, f)
		requests, snapshot = completed-min(completed, since), d.snapshots > d.faults.stalled[f.Disk]
		return err
	})
	return requests, snapshot, err
}

// prime makes even the guest's first request wait. QEMU lets a request pass if the earlier ones of its group have kept
// to the limit (throttle_group_co_io_limits_intercept in block/throttle-groups.c), so we send a large one to an empty
// node in that group. If the guest was faster, ours passes all the same, because qemu-io drains the node at its end.
func (r *rack) prime(ctx context.Context, io IO) error {
	name, request := r.id+primer, "aio_write"
	if io == Reads {
		request = "aio_read"
	}
	node := &options{Driver: "throttle", Name: name, Group: r.id + throttled, File: &options{Driver: "null-co"}}
	if err := r.do(ctx, addNode(node)); err != nil {
		return err
	}
	complaint, err := r.disks.Monitor.Human(ctx, fmt.Sprintf(`qemu-io %s "%s -q 0 %d"`, name, request, debt))
	if err == nil && complaint != "" {
		err = fmt.Errorf("%w: qemu-io: %s", vmm.ErrUnsupported, strings.TrimSpace(complaint))
	}
	return errors.Join(err, r.do(ctx, deleteNode(name)))
}

// waiting returns the number of requests that the guest has sent to the disk, and that it has not completed.
func (r *rack) waiting(ctx context.Context) (n uint64, err error) {
	busy, err := r.disks.busyQueues(ctx)
	for _, q := range busy {
		if q.device() == r.disk.Name {
			n += uint64(q.requests)
		}
	}
	return n, err
}
