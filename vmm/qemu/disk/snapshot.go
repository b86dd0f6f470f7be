package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qcow2"
	"fermata/vmm/qmp"
)

const (
	// copyTimeout is the longest time for which a write of the guest waits for our copy of the old
	// content, in seconds. Then the snapshot is given up. QEMU before 9.1 counts nanoseconds in 32
	// bits, so the limit is 4.
	copyTimeout = 4

	// readers is the number of connections for reading one snapshot, and so of reads at a time.
	readers = 4

	pageBytes = 4096

	allocation, zeroFlag = "base:allocation", 2 // see the specification of NBD

	// cachedDisk is the size of the largest disk for which QEMU keeps all tables of the scratch file in
	// memory (DEFAULT_L2_CACHE_MAX_SIZE in block/qcow2.h).
	cachedDisk = 256 << 30
)

// record is what we remember about the snapshots of one disk.
type record struct {
	newest *Snapshot // nil: none, or it was not completed
	kept   baseline  // the newest snapshot that was kept, at most up to newest
	// disturbed says why no snapshot up to newest can be a baseline; empty if they can.
	disturbed string
}

// Snapshot implements vmm.DiskSnapshot, except for a check in Fix, with a copy-before-write filter.
//
//	before:  device ── disk        while the snapshot exists:  device ── filter ── disk
//	                                                                       │
//	                                                                    scratch
//
// When the guest writes to the filter, it copies the old content to the scratch file first. The
// snapshot's view reads from both. If QEMU refuses these nodes, a backup job takes their place.
type Snapshot struct {
	disks  *Disks
	id     string // begins the names of everything in QEMU that belongs to the snapshot
	disk   string // its name
	device string // path of the guest's device
	node   string // the disk
	based  bool   // whether the disk has a base image; the owner of an adopted disk may change all its images
	driver string // of the disk's node
	size   int64  // of the disk
	since  baseline
	record *record
	backup *backup // nil if the filter is our own

	// unrecorded is set if the disk must not keep a bitmap. With one, QEMU refuses to load an internal snapshot,
	// and leaves the guest stopped (bdrv_snapshot_goto in block/snapshot.c).
	unrecorded bool

	tried  bool // the device may use the filter
	fixed  bool // it does, since an instant at which the guest was stopped
	kept   atomic.Bool
	opened baseline // what the next snapshot needs if this one is kept; guarded by Disks.changing

	clients []*nbd.Client    // connections to the view
	idle    chan *nbd.Client // those that no read uses
	closing sync.Once
	closed  chan struct{}
}

var _ vmm.DiskSnapshot = (*Snapshot)(nil)

// Snapshot prepares a snapshot; see vmm.DiskSnapshotter.
func (d *Disks) Snapshot(ctx context.Context, disk string, scratch *os.File, limit int64) (*Snapshot, error) {
	if err := d.change(ctx); err != nil {
		return nil, err
	}
	defer d.changing.Release(1)
	r := d.current(disk)
	if err := d.tidy(ctx); err != nil {
		return nil, fmt.Errorf("remove earlier snapshots: %w", err)
	}
	d.snapshots++
	s := &Snapshot{
		disks: d, id: snapshotPrefix + strconv.Itoa(d.snapshots), since: r.kept, record: r,
		idle: make(chan *nbd.Client, readers), closed: make(chan struct{}),
	}
	if err := s.prepare(ctx, disk, scratch, limit); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
		defer cancel()
		s.endBackup()
		return nil, errors.Join(err, d.tidy(ctx))
	}
	r.newest = s
	return s, nil
}

// prepare adds the filter to QEMU, which the device does not use yet.
func (s *Snapshot) prepare(ctx context.Context, disk string, scratch *os.File, limit int64) error {
	mon := s.disks.Monitor
	found, err := s.find(ctx, disk)
	if err != nil {
		return err
	}
	limit -= limit % qcow2.ClusterBytes
	if err := formatScratch(scratch, s.size, limit); err != nil {
		return err
	}
	// All these commands wait for the disk in QEMU's main loop.
	if err := s.disks.awaitAnswers(ctx); err != nil {
		return err
	}
	own, err := s.disks.hasFilter(ctx, s.id)
	if err == nil && !own {
		err = s.prepareBackup(ctx, found, scratch, limit)
	}
	if err != nil {
		return err
	}
	if err := s.disks.listen(ctx); err != nil {
		return unsupported(err)
	}
	client, err := mon.Client(ctx)
	if err != nil {
		return err
	}
	set, err := client.AddFD(ctx, scratch)
	if err != nil {
		return mon.Explain(ctx, err)
	}
	err = unsupported(mon.Batch(ctx, s.nodes(fmt.Sprintf("/dev/fdset/%d", set.ID), limit)...))
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	return errors.Join(err, mon.Explain(ctx, client.RemoveFD(ctx, set))) // the node keeps the file open
}

// nodes returns the commands that add the filter, and everything below it. scratch is the path at
// which QEMU opens the scratch file.
func (s *Snapshot) nodes(scratch string, limit int64) []*qmp.Call {
	if s.backup != nil {
		return s.backupNodes(scratch)
	}
	noFlush := map[string]any{"no-flush": true} // nobody reads the scratch file after a crash of the host
	return []*qmp.Call{
		s.addBitmap(), // first, because it also marks the disk to which the filter belongs
		{Name: "blockdev-add", Arguments: map[string]any{
			"driver": "qcow2", "node-name": s.id + scratchFile, "cache": noFlush, "file": map[string]any{
				"driver": "raw", "size": limit, "cache": noFlush, "file": map[string]any{
					"driver": "file", "filename": scratch, "cache": noFlush,
				},
			},
		}},
		{Name: "blockdev-add", Arguments: map[string]any{
			"driver": "copy-before-write", "node-name": s.id + filter, "file": s.node, "target": s.id + scratchFile,
			"on-cbw-error": "break-snapshot", "cbw-timeout": copyTimeout, "discard": "unmap",
		}},
		// Fix will set this property. Not every device has it.
		{Name: "qom-get", Arguments: map[string]string{"path": s.device, "property": driveProperty}},
	}
}

// addBitmap returns the command that begins to record the guest's writes.
func (s *Snapshot) addBitmap() *qmp.Call {
	return &qmp.Call{Name: "block-dirty-bitmap-add", Arguments: map[string]any{
		"node": s.node, "name": s.id + written, "granularity": granularity(s.size),
	}}
}

// unsupported adds vmm.ErrUnsupported to a refusal by QEMU.
func unsupported(err error) error {
	var refused *qmp.Error
	if errors.As(err, &refused) {
		return fmt.Errorf("%w: %w", vmm.ErrUnsupported, err)
	}
	return err
}

// find finds the disk and its device.
func (s *Snapshot) find(ctx context.Context, disk string) (none blockInfo, err error) {
	blocks, err := s.disks.undisturbed(ctx)
	if err != nil {
		return none, err
	}
	for _, b := range blocks {
		if b.QDev == "" || s.disks.nameOf(b) != disk {
			continue
		}
		if b.Inserted.Node == "" || b.Inserted.ReadOnly {
			return none, fmt.Errorf("%w: the guest cannot write to the disk", vmm.ErrUnsupported)
		}
		s.device, s.node, s.based = b.devicePath(), b.Inserted.Node, b.Inserted.Bases > 0 && !s.disks.Others
		s.disk = disk
		s.driver, s.size, s.since = b.Inserted.Driver, b.Inserted.Image.Size, s.since.verify(b)
		s.unrecorded = s.disks.Others && len(b.Inserted.Image.Snapshots) > 0
		s.record.kept = s.since // a loss is final, even if this snapshot is not kept
		return b, nil
	}
	return none, fmt.Errorf("%w: the machine has no such disk", vmm.ErrUnsupported)
}

// devicePath returns the path of the device that uses b. QEMU reads commands byte by byte, and each
// costs 5 µs of the guest's pause, so we prefer the shorter path to a virtio disk.
func (b blockInfo) devicePath() string {
	if strings.HasPrefix(b.QDev, "/") {
		return strings.TrimSuffix(b.QDev, "/virtio-backend")
	}
	return "/machine/peripheral/" + b.QDev
}

const driveProperty = "drive"

// switchDrive returns the command that makes a device use another node.
//
// Preconditions: the device does not use that node yet. Otherwise QEMU aborts, and the guest dies.
func switchDrive(device, node string) *qmp.Call {
	return &qmp.Call{Name: "qom-set", Arguments: map[string]string{"path": device, "property": driveProperty, "value": node}}
}

// Fix implements vmm.DiskSnapshot. The instant is when the device begins to use the filter.
//
// Preconditions: the guest is stopped. Fix does not check that, because it would double the time that
// it takes.
func (s *Snapshot) Fix(ctx context.Context) (err error) {
	if s.tried {
		return errors.New("the instant of a snapshot can be fixed only once")
	}
	s.tried = true
	if s.backup != nil {
		err = s.startBackup(ctx)
	} else {
		err = s.insertFilter(ctx)
	}
	s.fixed = err == nil
	return err
}

// Open implements vmm.DiskSnapshot.
func (s *Snapshot) Open(ctx context.Context) (e vmm.DiskExtents, err error) {
	if !s.fixed {
		return e, errors.New("the instant of the snapshot was not fixed")
	}
	d := s.disks
	if err := d.change(ctx); err != nil {
		return e, err
	}
	defer d.changing.Release(1)
	if err := d.Monitor.Batch(ctx, s.exportView()...); err != nil {
		return e, err
	}
	for range readers {
		c, err := d.dial(ctx, s.id+view, "")
		if err != nil {
			return e, err
		}
		s.clients = append(s.clients, c)
		s.idle <- c
		e.Size = c.Size()
	}
	own, changed, err := s.extents(ctx)
	if err != nil {
		return e, err
	}
	zero, err := s.zeros(ctx)
	if err != nil {
		return e, s.explain(ctx, err)
	}
	if !s.based {
		own = extent.Of(extent.Extent{Len: e.Size})
	}
	e = s.since.compare(e.Size, own, zero, changed)
	s.opened = baseline{id: s.id, size: e.Size, own: e.Own, data: e.Own.Subtract(e.Zero)}
	return e, nil
}

// exportView returns the commands that export the content of the disk at the instant.
func (s *Snapshot) exportView() []*qmp.Call {
	if s.backup != nil {
		return []*qmp.Call{{Name: "block-export-add", Arguments: readOnlyExport(s.id+view, s.id+scratchFile)}}
	}
	export := readOnlyExport(s.id+view, s.id+view)
	export["writable"] = true // for Release; the view refuses all other changes
	return []*qmp.Call{
		{Name: "blockdev-add", Arguments: map[string]any{
			"driver": "snapshot-access", "node-name": s.id + view, "file": s.id + filter, "discard": "unmap",
		}},
		{Name: "block-export-add", Arguments: export},
	}
}

// extents returns what the disk's own image holds, and what was written since the snapshot that was
// kept. It may find more than at the instant, because the guest writes, but not less: the image of
// a disk with a base keeps its clusters when the guest discards them (discard_in_l2_slice in
// block/qcow2-cluster.c).
func (s *Snapshot) extents(ctx context.Context) (own, changed extent.Set, err error) {
	mon := s.disks.Monitor
	export := readOnlyExport(s.id+layers, s.node)
	export["allocation-depth"] = true
	var calls []*qmp.Call
	if s.since.id != "" {
		// An export needs a bitmap that does not change.
		calls = append(calls,
			&qmp.Call{Name: "block-dirty-bitmap-add", Arguments: map[string]any{"node": s.node, "name": s.id + changes, "disabled": true, "granularity": granularity(s.size)}},
			&qmp.Call{Name: "block-dirty-bitmap-merge", Arguments: map[string]any{"node": s.node, "target": s.id + changes, "bitmaps": []string{s.since.id + written}}},
		)
		export["bitmaps"] = []string{s.id + changes}
	}
	if err := mon.Batch(ctx, append(calls, &qmp.Call{Name: "block-export-add", Arguments: export})...); err != nil {
		return own, changed, err
	}
	own, err = s.where(ctx, layers, "qemu:allocation-depth", func(depth uint32) bool { return depth == 1 })
	if err == nil && s.since.id != "" {
		changed, err = s.where(ctx, layers, "qemu:dirty-bitmap:"+s.id+changes, func(flags uint32) bool { return flags&1 != 0 })
	}
	return own, changed, err
}

// zeros returns parts that held only zeros at the instant.
//
// The guest may have discarded data since. But the filter has then copied it to the scratch file first,
// so we ask for the zeros first, and for the data in the scratch file afterwards. The view alone is not
// enough: before QEMU 8.0 it often describes the present disk (hbitmap_status in util/hbitmap.c).
func (s *Snapshot) zeros(ctx context.Context) (extent.Set, error) {
	if s.backup != nil {
		return s.backupZeros(ctx)
	}
	part := layers
	if s.based {
		if s.size > cachedDisk {
			// To answer, the view may have to write a table of the scratch file. QEMU aborts if there is
			// no space for it (cbw_co_snapshot_block_status in block/copy-before-write.c).
			return extent.Set{}, nil
		}
		part = view // it looks only at the topmost image, and the file system of a base image may hang
	}
	now, err := s.where(ctx, part, allocation, func(flags uint32) bool { return flags&zeroFlag != 0 })
	if err != nil || now.Empty() {
		return now, err
	}
	if err := s.disks.exportNode(ctx, s.id+scratchFile); err != nil {
		return now, err
	}
	saved, err := s.where(ctx, scratchFile, allocation, func(flags uint32) bool { return flags&zeroFlag == 0 })
	return now.Subtract(saved), err
}

func (s *Snapshot) where(ctx context.Context, part, metadata string, is func(uint32) bool) (extent.Set, error) {
	c, err := s.disks.dial(ctx, s.id+part, metadata)
	if err != nil {
		return extent.Set{}, err
	}
	where, err := c.Where(ctx, is)
	return where, errors.Join(err, c.Close())
}

// ReadAt implements vmm.DiskSnapshot. Close ends it.
func (s *Snapshot) ReadAt(p []byte, off int64) (int, error) {
	return s.read(context.Background(), p, off)
}

func (s *Snapshot) read(ctx context.Context, p []byte, off int64) (n int, err error) {
	err = s.withClient(ctx, func(c *nbd.Client) (err error) {
		n, err = c.ReadAt(ctx, p, off)
		if s.backup != nil { // afterwards, because the read succeeds without the job, too
			err = cmp.Or(s.backup.reason(), err)
		}
		return err
	})
	return n, err
}

// withClient calls use as soon as a connection to the view is idle.
func (s *Snapshot) withClient(ctx context.Context, use func(*nbd.Client) error) error {
	select {
	case <-s.closed:
		return fmt.Errorf("%w: it was closed", vmm.ErrSnapshotBroken)
	case <-ctx.Done():
		return context.Cause(ctx)
	case c := <-s.idle:
		err := use(c)
		s.idle <- c
		return s.explain(ctx, err)
	}
}

// explain adds the cause to the error of a request to the view.
func (s *Snapshot) explain(ctx context.Context, err error) error {
	select {
	case <-s.closed:
		return err
	default:
	}
	switch {
	case err == nil || errors.Is(err, io.EOF) || errors.Is(err, unix.EIO) || errors.Is(err, vmm.ErrSnapshotBroken):
		return err
	case errors.Is(err, unix.EINVAL): // QEMU translates EACCES of the filter to this error
		return fmt.Errorf("%w: the guest's writes could not wait for its scratch file, which is full or slow", vmm.ErrSnapshotBroken)
	case errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) || errors.Is(err, io.ErrUnexpectedEOF):
		return s.disks.Monitor.Explain(ctx, fmt.Errorf("%w: the connection to QEMU was cut: %w", vmm.ErrSnapshotBroken, err))
	default:
		return s.disks.Monitor.Explain(ctx, err) // the machine may have ended
	}
}

// Intact implements vmm.DiskSnapshot. Every read fails after the snapshot was given up, so one more
// shows whether the earlier ones were good.
func (s *Snapshot) Intact(ctx context.Context) error {
	_, err := s.read(ctx, make([]byte, 1), 0)
	if err == nil && s.backup != nil {
		err = s.backup.intact(ctx)
	}
	if err != nil && !errors.Is(err, vmm.ErrSnapshotBroken) {
		return fmt.Errorf("%w: %w", vmm.ErrSnapshotBroken, err)
	}
	return err
}

// Keep implements vmm.DiskSnapshot.
func (s *Snapshot) Keep() { s.kept.Store(s.fixed) }

// Close implements vmm.DiskSnapshot. The bitmap of what was written since the snapshot remains
// until the next one, because Keep may still be called. After an error, the guest continues with the
// filter, and the next snapshot or handle tries to remove it again.
func (s *Snapshot) Close(ctx context.Context) error {
	s.closing.Do(func() {
		close(s.closed)
		for _, c := range s.clients {
			_ = c.Close() // there is no unsent data to lose
		}
	})
	d := s.disks
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	unwanted := func(id, part string) bool { return id == s.id && part != written }
	if s.unrecorded && s.record.newest == s {
		s.record.disturbed = "it has an internal snapshot, which its owner could not load while writes are recorded"
		unwanted = func(id, _ string) bool { return id == s.id || id == s.since.id }
	}
	err := d.remove(ctx, unwanted)
	if err = unlessGone(err); err == nil {
		s.endBackup()
	}
	return err
}
