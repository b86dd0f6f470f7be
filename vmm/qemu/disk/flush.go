// Package disk checks whether the disks of a machine still answer, while its guest runs. When
// QEMU stops a guest, its main loop blocks until all disks have answered.
//
// It also keeps the content of disks as it was at one instant, while the guest writes to them, and
// breaks disks on purpose (Fault).
package disk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qemu/monitor"
)

// QEMU has no command that flushes a disk without blocking its main loop, and with it the
// whole machine. A flush through its NBD server does not block the main loop. We therefore have
// QEMU export each disk that the guest writes to, read-only, on a socket.
const (
	serverName   = "fermata-disks" // the listener's name in the monitor
	exportPrefix = "fermata-"
)

// Disk is one disk of a machine.
type Disk struct {
	Name     string
	Node     string // node name in QEMU's block layer
	ReadOnly bool
	Servers  []string // directories of the servers through which QEMU may reach its images (package served)
}

// Config describes the disks of a machine.
type Config struct {
	Monitor *monitor.Monitor
	Disks   []Disk
	// Others reports whether the machine may have more disks than those listed, because it is
	// adopted; see Borrow.
	Others bool
	// Socket is the path of the socket on which QEMU exports the disks.
	Socket string
}

// Disks are the disks of one machine.
//
// Concurrency: all methods may be called from any goroutine.
//
// Lock order: asking, then changing. Callers wait for both with a context.
type Disks struct {
	Config
	asking  *semaphore.Weighted // weight 1; held while the disks are being checked
	clients []client            // guarded by asking; one for each disk that the guest writes to

	// listens reports whether QEMU has listened on Socket, and no connection has failed since.
	listens atomic.Bool
	// borrowed are the writable disks of an adopted machine from Borrow to Return, and otherwise nil.
	borrowed atomic.Pointer[[]blockdev.Disk]

	changing  *semaphore.Weighted // weight 1; held to add exports, nodes and bitmaps to QEMU, and to remove them
	snapshots int                 // guarded by changing; number of snapshots so far
	filters   *bool               // guarded by changing; the result of hasFilter, nil before its first call
	records   map[string]*record  // guarded by changing; by the name of the disk

	faults *faults
}

// client is a connection to the export of one disk.
type client struct {
	disk Disk
	conn *nbd.Client
}

// New returns the disks of a machine. It does not contact QEMU.
func New(c Config) *Disks {
	return &Disks{
		Config: c, asking: semaphore.NewWeighted(1), changing: semaphore.NewWeighted(1), records: map[string]*record{},
		faults: newFaults(),
	}
}

// none reports whether the machine certainly has no disks.
func (d *Disks) none() bool { return len(d.Disks) == 0 && !d.Others }

// Flush flushes every disk that the guest writes to, and waits until every disk with requests
// in flight has completed one; see vmm.DiskFlusher.
func (d *Disks) Flush(ctx context.Context) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	return d.flush(ctx)
}

// flush is Flush for a caller that holds asking.
func (d *Disks) flush(ctx context.Context) error {
	try := func() error {
		if err := d.connect(ctx); err != nil {
			return err
		}
		return d.flushEach(ctx)
	}
	err := try()
	if errors.Is(err, unix.EPIPE) { // a connection was closed since its last use, which says nothing about the disk
		err = try()
	}
	if err != nil {
		return err
	}
	if err := d.flushScratches(ctx); err != nil {
		return err
	}
	return d.awaitAnswers(ctx)
}

// Confirm flushes the disks again after the guest was stopped. QEMU's stop command flushes them
// as well, but does not report errors. A disk without unwritten data answers at once.
func (d *Disks) Confirm(ctx context.Context) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	return d.flushEach(ctx)
}

// Close closes the connections to the disks. If a check is in progress, it closes them when it ends.
//
// Preconditions: the monitor is detached.
func (d *Disks) Close() {
	if d.asking.TryAcquire(1) {
		d.disconnect()
		d.asking.Release(1)
	}
}

func (d *Disks) acquire(ctx context.Context) error {
	if err := d.asking.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("another check of the disks is still in progress: %w", context.Cause(ctx))
	}
	return nil
}

// release ends a check.
func (d *Disks) release() {
	d.asking.Release(1)
	if d.Monitor.Detached() {
		d.Close()
	}
}

// flushEach flushes all connected disks in parallel.
//
// Preconditions: the caller holds asking.
func (d *Disks) flushEach(ctx context.Context) error {
	errs := make([]error, len(d.clients))
	var wg sync.WaitGroup
	for i, c := range d.clients {
		wg.Go(func() { errs[i] = c.conn.Flush(ctx) })
	}
	wg.Wait()
	for i, err := range errs {
		if err == nil {
			continue
		}
		name := d.clients[i].disk.Name
		if ctx.Err() != nil {
			errs[i] = fmt.Errorf("%w: disk %s has not answered a flush: %w", vmm.ErrDisk, name, err)
		} else {
			errs[i] = fmt.Errorf("%w: flush disk %s: %w", vmm.ErrDisk, name, d.Monitor.Explain(ctx, err))
		}
	}
	err := errors.Join(errs...)
	if err != nil {
		d.disconnect() // a late answer must not be taken for that of the next flush
	}
	return err
}

// connect connects to all disks that the guest writes to.
//
// Preconditions: the caller holds asking.
func (d *Disks) connect(ctx context.Context) error {
	written := d.written()
	if len(d.clients) == len(written) {
		return nil
	}
	d.disconnect()
	if err := d.serve(ctx, written); err != nil {
		return fmt.Errorf("export disks: %w", err)
	}
	for _, disk := range written {
		c, err := d.dial(ctx, disk.export(), "")
		if err != nil {
			return err
		}
		d.clients = append(d.clients, client{disk, c})
	}
	return nil
}

// export returns the id of the disk's export. The names that QEMU invents for nodes begin with #, which
// an id must not contain.
func (d Disk) export() string { return exportPrefix + strings.ReplaceAll(d.Node, "#", ".") }

// serve makes QEMU export the disks, unless it already does.
func (d *Disks) serve(ctx context.Context, disks []Disk) error {
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	if err := d.listen(ctx); err != nil {
		return err
	}
	exports, err := d.exports(ctx)
	if err != nil {
		return err
	}
	for _, disk := range disks {
		if slices.Contains(exports, disk.export()) {
			continue
		}
		if err := d.Monitor.Execute(ctx, "block-export-add", readOnlyExport(disk.export(), disk.Node), nil); err != nil {
			return err
		}
	}
	return nil
}

// disconnect closes the connections. The exports remain.
//
// Preconditions: the caller holds asking.
func (d *Disks) disconnect() {
	for _, c := range d.clients {
		_ = c.conn.Close() // there is no unsent data to lose
	}
	d.clients = nil
}
