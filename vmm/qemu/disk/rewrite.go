package disk

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qmp"
)

// Further parts of a snapshot's names.
const (
	standIn = "-standin" // node that the device uses during a Rewrite
	backing = "-backing" // export of the disk's base image
)

// current returns the baseline of a disk's next snapshot, and forgets newer snapshots.
//
// Preconditions: the caller holds changing.
func (d *Disks) current(disk string) *record {
	r := d.records[disk]
	if r == nil {
		r = &record{}
		d.records[disk] = r
	}
	if r.newest != nil && r.newest.kept.Load() {
		r.kept = r.newest.opened
	}
	if r.disturbed != "" {
		r.kept = baseline{lost: r.disturbed}
	}
	r.newest, r.disturbed = nil, ""
	return r
}

// look returns a Snapshot that only describes a disk, and gives its names to what the caller adds to QEMU. It refuses
// while a snapshot of the disk is in use. One that is closed may still be kept afterwards.
//
// Preconditions: the caller holds changing.
func (d *Disks) look(ctx context.Context, disk string) (*Snapshot, error) {
	r := d.records[disk]
	if r != nil && r.newest != nil {
		select {
		case <-r.newest.closed:
		default:
			return nil, fmt.Errorf("%w: a checkpoint of disk %s is in progress", vmm.ErrDiskBusy, disk)
		}
	}
	if r == nil || r.newest == nil || r.newest.kept.Load() || r.disturbed != "" {
		r = d.current(disk)
	}
	d.snapshots++
	s := &Snapshot{disks: d, id: snapshotPrefix + strconv.Itoa(d.snapshots), since: r.kept, record: r}
	_, err := s.find(ctx, disk)
	return s, err
}

// Begin makes the next snapshot of a disk report what was written from now on, as if one had been kept. own and data
// are the disk's vmm.DiskExtents.Own, and that without its zeros; data may be larger.
//
// Preconditions: the guest is paused.
func (d *Disks) Begin(ctx context.Context, disk string, own, data extent.Set) error {
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	s, err := d.look(ctx, disk)
	if err != nil {
		return err
	}
	s.record.kept, s.record.newest = baseline{}, nil
	if err := d.Monitor.Batch(ctx, s.addBitmap()); err != nil {
		return err
	}
	s.record.kept = baseline{id: s.id, size: s.size, own: own, data: data}
	return nil
}

// Rewriter changes the content of a disk while its guest is paused.
//
// Concurrency: one call at a time.
type Rewriter struct {
	Size    int64
	Written extent.Set // what the guest has written since the snapshot that was kept
	WasOwn  extent.Set // vmm.DiskExtents.Own of that snapshot
	Own     extent.Set // the same at present

	snapshot   *Snapshot
	disk, base *nbd.Client // base is nil if the disk has no base image
}

// Changes returns a Rewriter that only describes a disk, and needs no Close. The guest may run.
//
// Errors wrap vmm.ErrUnsupported if the writes to the disk are not known.
func (d *Disks) Changes(ctx context.Context, disk string) (*Rewriter, error) {
	if err := d.change(ctx); err != nil {
		return nil, err
	}
	defer d.changing.Release(1)
	w, err := d.changes(ctx, disk)
	return w, errors.Join(err, d.tidy(ctx))
}

// CheckRecorded returns the error of Changes if the writes to a disk are not known. It is much cheaper.
func (d *Disks) CheckRecorded(ctx context.Context, disk string) error {
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	_, err := d.recorded(ctx, disk)
	return err
}

// recorded is look for a disk whose writes must be known.
func (d *Disks) recorded(ctx context.Context, disk string) (*Snapshot, error) {
	s, err := d.look(ctx, disk)
	if err == nil && s.since.id == "" {
		err = fmt.Errorf("%w: the writes to disk %s are not known", vmm.ErrUnsupported, disk)
	}
	return s, err
}

func (d *Disks) changes(ctx context.Context, disk string) (w *Rewriter, err error) {
	s, err := d.recorded(ctx, disk)
	if err != nil {
		return nil, err
	}
	if err := d.listen(ctx); err != nil {
		return nil, err
	}
	w = &Rewriter{Size: s.size, WasOwn: s.since.own, snapshot: s}
	if w.Own, w.Written, err = s.extents(ctx); !s.based {
		w.Own = extent.Of(extent.Extent{Len: s.size})
	}
	return w, err
}

// Rewrite returns the Rewriter of a disk. Until Close has succeeded, the guest must not run.
//
// Preconditions: the guest is paused.
func (d *Disks) Rewrite(ctx context.Context, disk string) (*Rewriter, error) {
	if err := d.change(ctx); err != nil {
		return nil, err
	}
	defer d.changing.Release(1)
	w, err := d.changes(ctx, disk)
	if err != nil {
		return nil, err
	}
	if d.faults.is(d.faults.racked, disk) {
		return nil, fmt.Errorf("%w: a fault of disk %s has not ended", vmm.ErrDiskBusy, disk)
	}
	// A device lets nobody else write to its node.
	s := w.snapshot
	s.record.newest = nil // nobody can keep it any more, so Close removes it
	export := readOnlyExport(s.id+view, s.node)
	export["writable"] = true
	calls := []*qmp.Call{
		{Name: "blockdev-add", Arguments: struct {
			Driver string `json:"driver"`
			Name   string `json:"node-name"`
			Size   int64  `json:"size"`
		}{"null-co", s.id + standIn, s.size}},
		switchDrive(s.device, s.id+standIn),
		{Name: "block-export-add", Arguments: export},
	}
	if s.based {
		base, err := d.child(ctx, s.node, "backing")
		if err != nil {
			return nil, err
		}
		calls = append(calls, &qmp.Call{Name: "block-export-add", Arguments: readOnlyExport(s.id+backing, base)})
	}
	if err := d.Monitor.Batch(ctx, calls...); err != nil {
		return nil, err
	}
	if w.disk, err = d.dial(ctx, s.id+view, ""); err != nil {
		return nil, err
	}
	if s.based {
		if w.base, err = d.dial(ctx, s.id+backing, ""); err != nil {
			return nil, errors.Join(err, w.disk.Close())
		}
	}
	return w, nil
}

// ReadAt reads the present content of the disk.
func (w *Rewriter) ReadAt(ctx context.Context, p []byte, off int64) error {
	_, err := w.disk.ReadAt(ctx, p, off)
	return err
}

// ReadBase reads what the disk would hold without its topmost image.
func (w *Rewriter) ReadBase(ctx context.Context, p []byte, off int64) error {
	clear(p)
	if w.base == nil || off >= w.base.Size() {
		return nil
	}
	_, err := w.base.ReadAt(ctx, p[:min(int64(len(p)), w.base.Size()-off)], off)
	return err
}

// WriteAt writes to the disk.
func (w *Rewriter) WriteAt(ctx context.Context, p []byte, off int64) error {
	return w.disk.WriteAt(ctx, p, off)
}

// Close gives the disk back to its device.
func (w *Rewriter) Close(ctx context.Context) error {
	s, err := w.snapshot, w.disk.Close()
	exports := []*qmp.Call{deleteExport(s.id + view), deleteExport(s.id + layers)}
	if w.base != nil {
		exports, err = append(exports, deleteExport(s.id+backing)), errors.Join(err, w.base.Close())
	}
	d := s.disks
	if err := errors.Join(err, d.change(ctx)); err != nil {
		return err
	}
	defer d.changing.Release(1)
	// The care that unexport takes not to hold up a guest is wasted on a paused one. It only has to wait, then.
	if err := d.Monitor.Batch(ctx, exports...); err != nil {
		return err
	}
	err = d.unexport(ctx, func(name string) bool {
		id, _, _ := parse(name)
		return id == s.id
	})
	if err == nil {
		err = d.Monitor.Batch(ctx, switchDrive(s.device, s.node), deleteNode(s.id+standIn))
	}
	if err != nil {
		return err
	}
	return d.tidy(ctx)
}
