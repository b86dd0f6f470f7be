package disk

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/served"
	"fermata/vmm/qmp"
)

// Effect is what a Fault does to the guest's requests.
type Effect int

// The effects. A disk can have one fault of each at a time, but not Stall together with Slow.
const (
	// Fail answers requests with EIO.
	Fail Effect = iota + 1
	// Stall holds reads and writes back until the fault ends.
	Stall
	// Slow limits the speed of reads and writes.
	Slow
	// Watch records writes and flushes, for CutPower.
	Watch
	// Record begins such a watch before a power cut is known, and begins it again after each.
	Record
)

// IO selects requests by their type. The empty one selects all.
type IO string

// The types of requests. Discards count as writes.
const (
	Reads   IO = "read"
	Writes  IO = "write"
	Flushes IO = "flush"
)

func (io IO) selects(t IO) bool { return io == "" || io == t }

// Fault breaks one disk on purpose. It lives in QEMU, so any handle on the machine can count and end it. It is not
// part of the machine's saved state, and snapshots are exact in spite of it.
//
// Whenever QEMU drains a disk, the requests that Stall and Slow hold back pass. It does so to stop or reset the
// guest, and for changes of its block layer, such as those of a snapshot or another fault.
type Fault struct {
	Disk   string
	Effect Effect
	IO     IO

	BytesPerSecond, IOPS uint64 // of Slow; 0: no limit
	Sample               Sample // of Fail
}

// Undo makes a fault harmless without this package. EndFault is still needed to remove its nodes.
type Undo struct {
	// Calls may be repeated, and may be sent if the fault has begun only in part. The sender ignores refusals.
	Calls []*qmp.Call
	// Files may be removed afterwards.
	Files []string
}

// PlanFault returns an error that wraps vmm.ErrUnsupported, vmm.ErrForeign or vmm.ErrDiskBusy if a fault is not
// possible. It changes nothing.
func (d *Disks) PlanFault(ctx context.Context, f Fault) (undo Undo, err error) {
	err = d.withRack(ctx, f.Disk, func(r *rack) error {
		if err := r.check(ctx, f); err != nil {
			return err
		}
		switch f.Effect {
		case Fail:
			undo.Calls = r.stopFailing()
		case Stall, Slow:
			undo.Calls = []*qmp.Call{r.setLimits(limits{})}
		}
		if f.watches() && (f.Effect != Stall || !r.hasFile(recordFile)) { // or the watch is that of Record
			undo = Undo{append(undo.Calls, r.stopWatching()...), r.watchFiles()}
		}
		if undo.Files = append(undo.Files, r.ownFiles(f.Effect)...); f.Effect == Watch {
			undo.Files = append(undo.Files, r.path(downFile))
		}
		return nil
	})
	return undo, err
}

// watches reports whether the fault needs a watch. A stall has one for a power cut that may follow: to put it in later
// would let the waiting writes reach the disk unwatched.
func (f Fault) watches() bool {
	return f.Effect == Watch || f.Effect == Record || f.Effect == Stall && f.IO.selects(Writes)
}

func (r *rack) check(ctx context.Context, f Fault) error {
	switch {
	case r.disk.ReadOnly && (f.Effect == Fail || !f.IO.selects(Reads) || f.Effect == Watch || f.Effect == Record):
		return fmt.Errorf("%w: it is read-only, so its reads can only be stalled or slowed", vmm.ErrUnsupported)
	case !r.graph.has(r.disk.Node):
		return fmt.Errorf("%w: this QEMU does not describe its block layer", vmm.ErrUnsupported)
	case r.graph.reaches(r.disk.Node, served.IsClient):
		return fmt.Errorf("%w: it is a lazy disk that is still being copied; wait for the end of that", vmm.ErrDiskBusy)
	case f.Effect == Fail:
		return r.canFail(ctx, f)
	case f.Effect == Record:
		return r.needWatchDrivers(ctx)
	case f.Effect == Watch:
		return r.canWatch(ctx)
	default:
		return r.canLimit(ctx, f)
	}
}

// BeginFault begins a fault, and returns the value that CountFault needs.
//
// On error: call EndFault.
func (d *Disks) BeginFault(ctx context.Context, f Fault) (since uint64, err error) {
	err = d.withRack(ctx, f.Disk, func(r *rack) error {
		if err := r.check(ctx, f); err != nil {
			return err
		}
		if err := r.sweep(ctx); err != nil {
			return err
		}
		if err := d.awaitAnswers(ctx); err != nil {
			return err
		}
		switch f.Effect {
		case Fail:
			if since, err = r.struck(ctx, f); err != nil {
				return err
			}
			return unsupported(r.fail(ctx, f))
		case Watch:
			return unsupported(r.watchFor(ctx, cutFile))
		case Record:
			return unsupported(r.watchFor(ctx, recordFile))
		default:
			if err := unsupported(r.holdBack(ctx, f)); err != nil {
				return err
			}
			since, err = r.struck(ctx, f)
			return err
		}
	})
	return since, err
}

// CountFault returns the number of requests that a fault has failed or held back. Those that wait
// are included, and with them others that the disk is just working on. active is false if the fault has been undone.
func (d *Disks) CountFault(ctx context.Context, f Fault, since uint64) (hits uint64, active bool, err error) {
	err = d.withRack(ctx, f.Disk, func(r *rack) error {
		if active = f.Effect == Fail && r.failing() || f.Effect != Fail && r.limit() != ""; !active {
			return nil
		}
		if f.Effect == Slow {
			hits, err = r.delayed(ctx, f, since)
			return err
		}
		if hits, err = r.struck(ctx, f); err != nil {
			return err
		}
		if hits -= min(hits, since); f.Effect == Fail {
			return nil
		}
		waiting, err := r.waiting(ctx)
		hits += waiting
		return err
	})
	return hits, active, err
}

// EndFault ends a fault and removes all that it has added. It is idempotent. It does not disturb other faults, except
// that it ends one of the same effect.
func (d *Disks) EndFault(ctx context.Context, f Fault) error {
	return unlessGone(d.withRack(ctx, f.Disk, func(r *rack) (err error) {
		switch {
		case f.Effect == Fail && r.failing():
			err = r.endFailing(ctx)
		case (f.Effect == Stall || f.Effect == Slow) && r.limit() != "":
			err = r.do(ctx, r.setLimits(limits{}))
		}
		if err == nil && f.Effect == Slow {
			err = r.do(ctx, r.timeRequests())
		}
		if err == nil && f.Effect != Fail {
			err = r.release(ctx, f.Effect)
		}
		return errors.Join(err, r.sweep(ctx))
	}))
}

// statistics are a device's completed requests (BlockDeviceStats in qapi/block-core.json).
type statistics struct {
	Reads         uint64 `json:"rd_operations"`
	Writes        uint64 `json:"wr_operations"`
	Flushes       uint64 `json:"flush_operations"`
	FailedReads   uint64 `json:"failed_rd_operations"`
	FailedWrites  uint64 `json:"failed_wr_operations"`
	FailedFlushes uint64 `json:"failed_flush_operations"`

	ReadBytes  uint64    `json:"rd_bytes"`
	WriteBytes uint64    `json:"wr_bytes"`
	ReadTimes  histogram `json:"rd_latency_histogram"`
	WriteTimes histogram `json:"wr_latency_histogram"`
}

func (r *rack) statistics(ctx context.Context) (statistics, error) {
	type device struct {
		QDev  string     `json:"qdev"`
		Stats statistics `json:"stats"`
	}
	var all []device
	if err := r.disks.Monitor.Execute(ctx, "query-blockstats", nil, &all); err != nil {
		return statistics{}, err
	}
	i := slices.IndexFunc(all, func(d device) bool { return d.QDev == r.block.QDev })
	if i < 0 {
		return statistics{}, errors.New("QEMU does not count its requests")
	}
	return all[i].Stats, nil
}

// struck returns how many requests of the kind that f strikes have been completed since the machine was launched.
// For Slow, it returns their bytes.
func (r *rack) struck(ctx context.Context, f Fault) (n uint64, err error) {
	s, err := r.statistics(ctx)
	if f.Effect == Slow {
		return s.limited(f.IO).bytes, err
	}
	if f.Effect == Fail { // without a write cache, a failed flush is reported as a failed write
		return s.FailedReads + s.FailedWrites + s.FailedFlushes, err
	}
	if f.IO.selects(Reads) {
		n += s.Reads + s.FailedReads
	}
	if f.IO.selects(Writes) {
		n += s.Writes + s.FailedWrites
	}
	return n, err
}

// hasDriver reports whether QEMU lets us add a node like o, which consists of empty nodes; compare hasFilter.
func (r *rack) hasDriver(ctx context.Context, o options) (bool, error) {
	known := r.disks.faults.drivers
	if has, ok := known[o.Driver]; ok {
		return has, nil
	}
	o.Name = r.id + primer
	err := r.do(ctx, addNode(&o))
	has := err == nil
	if has {
		err = r.do(ctx, deleteNode(o.Name))
	} else {
		err = unlessRefused(err)
	}
	if err == nil {
		known[o.Driver] = has
	}
	return has, err
}

// needDrivers returns an error unless QEMU has blkdebug and, if wanted, blklogwrites.
func (r *rack) needDrivers(ctx context.Context, logs bool) error {
	null := &options{Driver: "null-co"}
	wanted := []options{{Driver: "blkdebug", Image: null}}
	if logs {
		wanted = append(wanted, options{Driver: "blklogwrites", File: null, Log: null})
	}
	for _, o := range wanted {
		has, err := r.hasDriver(ctx, o)
		if err != nil {
			return err
		}
		if !has {
			return lacksDriver(o.Driver)
		}
	}
	return nil
}

func lacksDriver(name string) error {
	return fmt.Errorf("%w: this QEMU was built without the block driver %s", vmm.ErrUnsupported, name)
}

// property reads a property of the device. It leaves value alone if the device lacks the property.
func property[T string | bool](ctx context.Context, r *rack, name string, value *T) error {
	arguments := map[string]string{"path": r.block.devicePath(), "property": name}
	return unlessRefused(r.disks.Monitor.Execute(ctx, "qom-get", arguments, value))
}
