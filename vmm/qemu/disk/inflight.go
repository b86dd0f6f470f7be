package disk

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu/served"
	"fermata/vmm/qmp"
)

// Intervals between two looks at a busy disk. They are long enough to cost nothing, and
// short enough to notice an answer soon.
const (
	answerPollFirst = 2 * time.Millisecond
	answerPollMost  = 50 * time.Millisecond
)

// queue is a queue of a virtio disk or SCSI controller that had requests in flight when we first looked at it.
type queue struct {
	path string // path of the device
	n    int    // index of the queue in the device
	used uint16 // requests completed until then, modulo 2^16

	requests uint32 // in flight then
}

func (q queue) device() string {
	id := path.Base(path.Dir(q.path))
	if disk, ok := strings.CutPrefix(id, controllerPrefix); ok {
		return disk
	}
	return strings.TrimPrefix(id, drivePrefix)
}

// firstQueue is the index of the first queue for requests, by kind of device. A SCSI controller
// begins with queues for control and events (section 5.6.2 of the virtio specification).
var firstQueue = map[string]int{"virtio-blk": 0, "virtio-scsi": 2}

// awaitAnswers waits until no request to a disk seems to hang. Call it before each command that
// drains a disk: QEMU's main loop would block on such a request, and the guest with it.
func (d *Disks) awaitAnswers(ctx context.Context) error {
	for _, disk := range d.Disks {
		for _, dir := range disk.Servers {
			if err := served.Await(ctx, dir); err != nil {
				return fmt.Errorf("%w: a request to lazy disk %s is still waiting for its data: %w", vmm.ErrDisk, disk.Name, err)
			}
		}
	}
	return d.awaitQueues(ctx)
}

// awaitQueues waits until every queue of a virtio disk has completed a request, or has none in flight.
//
// It does not notice a single request that hangs while the disk completes others. It does
// not check disks of other types, and no disks at all in QEMU versions before 7.2. Requests that a
// fault holds back do not hang, because a drain lets them pass.
func (d *Disks) awaitQueues(ctx context.Context) error {
	busy, err := d.busyQueues(ctx)
	if err != nil || len(busy) == 0 {
		return err
	}
	// The disks of a stopped guest have nothing left to do. Requests that have failed wait in its
	// queues until it continues.
	var s qmp.RunState
	if err := d.Monitor.Execute(ctx, "query-status", nil, &s); err != nil || !s.Running {
		return err
	}
	err = wait.Backoff(ctx, answerPollFirst, answerPollMost, func() (bool, error) {
		for _, q := range slices.Clone(busy) {
			now, used, err := d.queueStatus(ctx, q.path, q.n)
			if err != nil {
				return false, err
			}
			if now == 0 || used != q.used || d.faults.is(d.faults.limited, q.device()) {
				busy = slices.DeleteFunc(busy, func(o queue) bool { return o.path == q.path && o.n == q.n })
			}
		}
		return len(busy) == 0, nil
	})
	if err == nil || ctx.Err() == nil || len(busy) == 0 {
		return err
	}
	return fmt.Errorf("%w: disk %s has not answered a request of the guest: %w", vmm.ErrDisk, busy[0].device(), err)
}

// busyQueues lists the queues of virtio disks that have requests in flight.
func (d *Disks) busyQueues(ctx context.Context) (busy []queue, err error) {
	if d.none() {
		return nil, nil
	}
	var devices []struct{ Path, Name string }
	var refused *qmp.Error
	err = d.Monitor.Execute(ctx, "x-query-virtio", nil, &devices)
	if errors.As(err, &refused) { // this QEMU is too old
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, device := range devices {
		first, isDisk := firstQueue[device.Name]
		if !isDisk {
			continue
		}
		for n := first; ; n++ {
			requests, used, err := d.queueStatus(ctx, device.Path, n)
			if errors.As(err, &refused) { // the device has no more queues
				break
			}
			if err != nil {
				return nil, err
			}
			if requests > 0 {
				busy = append(busy, queue{device.Path, n, used, requests})
			}
		}
	}
	return busy, nil
}

// queueStatus returns the number of requests that a queue has in flight, and the number that
// it has completed, modulo 2^16.
func (d *Disks) queueStatus(ctx context.Context, device string, n int) (requests uint32, used uint16, err error) {
	var s struct {
		InUse uint32 `json:"inuse"`
		Used  uint16 `json:"used-idx"`
	}
	err = d.Monitor.Execute(ctx, "x-query-virtio-queue-status", map[string]any{"path": device, "queue": n}, &s)
	return s.InUse, s.Used, err
}
