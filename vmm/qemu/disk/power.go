package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/qemu/writelog"
	"fermata/vmm/qmp"
)

// The nodes and files of Watch:
//
//	middle ── watch ── blkdebug ── logger ── floor
//	            │                    │
//	          before                log
//
// All writes reach the disk, so a watch can be dropped at any time. watch is a copy-before-write filter, which keeps
// what they overwrite, and ignores discards. logger is a blklogwrites filter. It gets zeros as plain writes, because
// QEMU may put another entry between the two halves of a write-zeroes (fixed by commit a9c8ea9547).
const (
	watch      = "-watch"
	beforeFile = "-before"
	logFile    = "-log"
	cutFile    = "-cut" // empty; exists if the watch belongs to a power cut, and not only to a stall
)

func (r *rack) watchFiles() []string {
	return []string{r.path(beforeFile), r.path(logFile), r.path(cutFile)}
}

func (r *rack) awaitsCut() bool {
	_, err := os.Stat(r.path(cutFile))
	return err == nil
}

func (r *rack) canWatch(ctx context.Context) error {
	if r.watching() && r.awaitsCut() {
		return fmt.Errorf("%w: its writes are watched for another power cut", vmm.ErrDiskBusy)
	}
	return r.needWatchDrivers(ctx)
}

func (r *rack) needWatchDrivers(ctx context.Context) error {
	switch has, err := r.disks.hasFilter(ctx, snapshotPrefix+"0"); {
	case err != nil:
		return err
	case !has:
		return lacksDriver("copy-before-write")
	}
	return r.needDrivers(ctx, true)
}

func (r *rack) watchForCut(ctx context.Context) error {
	if err := r.watch(ctx); err != nil {
		return err
	}
	return os.WriteFile(r.path(cutFile), nil, 0o600)
}

// watch puts the watch in, unless it is there.
func (r *rack) watch(ctx context.Context) error {
	if r.watching() {
		return nil
	}
	if err := r.mount(ctx); err != nil {
		return err
	}
	err := r.lend(ctx, beforeFile, r.block.Inserted.Image.Size, func(before *options) error {
		return r.lend(ctx, logFile, 0, func(log *options) error {
			logger := &options{Driver: "blklogwrites", File: r.ref(floor), Log: log, Interval: endless}
			return r.do(ctx, addNode(&options{
				Driver: "copy-before-write", Name: r.id + watch, Target: before,
				File: &options{Driver: "blkdebug", Errors: failAll(unix.ENOTSUP, "write-zeroes"), Image: logger},
			}))
		})
	})
	if err != nil {
		return err
	}
	return r.do(ctx, switchRelay(r.id+middle, r.id+watch))
}

// lend creates a file of size bytes, and calls use with a node that QEMU can open during that call.
func (r *rack) lend(ctx context.Context, part string, size int64, use func(*options) error) (err error) {
	f, err := os.OpenFile(r.path(part), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.Truncate(size); err != nil {
		return err
	}
	mon := r.disks.Monitor
	client, err := mon.Client(ctx)
	if err != nil {
		return err
	}
	set, err := client.AddFD(ctx, f)
	if err != nil {
		return mon.Explain(ctx, err)
	}
	noFlush := map[string]bool{"no-flush": true} // nobody reads the file after a crash of the host
	err = use(&options{Driver: "file", Filename: fmt.Sprintf("/dev/fdset/%d", set.ID), Cache: noFlush})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	return errors.Join(err, mon.Explain(ctx, client.RemoveFD(ctx, set)))
}

// stopWatching returns the commands that bypass the watch, or the stand-in of an interrupted CutPower. QEMU closes an
// export in the background, at the latest during the first switch.
func (r *rack) stopWatching() []*qmp.Call {
	return []*qmp.Call{
		{Name: "block-export-del", Arguments: map[string]string{"id": r.id + floor, "mode": "hard"}},
		switchRelay(r.id+middle, r.id+floor),
		switchRelay(r.id+middle, r.id+floor),
	}
}

func (r *rack) endWatching(ctx context.Context) error {
	if !r.watching() {
		return nil
	}
	if err := r.disks.unexport(ctx, func(name string) bool { return name == r.id+floor }); err != nil {
		return err
	}
	return r.do(ctx, switchRelay(r.id+middle, r.id+floor))
}

// Mark is the state of a watched disk shortly before its power fails. When QEMU stops the guest, it flushes the disk.
// The log does not say who has sent a flush, but QEMU counts those of the guest.
type Mark struct {
	disk     string
	logged   uint64 // entries of the log, up to its newest flush
	flushes  uint64 // completed requests of the guest that may have flushed; counted before logged
	failing  bool   // to switch top flushes, too
	client   *qmp.Client
	resumes  uint64
	uncached bool // the guest has turned the write cache off, so QEMU flushes after each write
}

// MarkPower prepares CutPower. Stop the guest as soon as possible afterwards.
func (d *Disks) MarkPower(ctx context.Context, disk string) (m Mark, err error) {
	err = d.withRack(ctx, disk, func(r *rack) (err error) {
		m, err = r.mark(ctx)
		return err
	})
	return m, err
}

func (r *rack) mark(ctx context.Context) (m Mark, err error) {
	if r.graph.file(r.id+middle) != r.id+watch {
		return m, errors.New("its writes are not watched")
	}
	m = Mark{disk: r.disk.Name, failing: r.failing(), uncached: !r.block.Inserted.Cache.Writeback}
	if m.client, err = r.disks.Monitor.Client(ctx); err != nil {
		return m, err
	}
	m.resumes = m.client.Resumes()
	var forcesWrites bool // a SCSI disk may offer writes that flush themselves
	if err := property(ctx, r, "dpofua", &forcesWrites); err != nil {
		return m, err
	}
	s, err := r.statistics(ctx)
	if err != nil {
		return m, err
	}
	if m.flushes = s.Flushes; forcesWrites {
		m.flushes += s.Writes
	}
	log, err := os.Open(r.path(logFile))
	if err != nil {
		return m, err
	}
	m.logged, err = writelog.Counted(log)
	return m, errors.Join(err, log.Close())
}

// flushed returns the number of entries before the guest's last flush. flushes are all those in the log, m is from
// before the guest was stopped, and stopped from afterwards. In doubt it errs towards a later flush: a disk may store
// what nobody has flushed.
func (m Mark) flushed(stopped Mark, flushes []uint64) uint64 {
	known, _ := slices.BinarySearch(flushes, m.logged)
	own, all := stopped.flushes-m.flushes, uint64(len(flushes)-known) // since m
	// Unless the guest has run after another flush of QEMU's, that of the stop is the last.
	undisturbed := m.client == stopped.client && m.resumes == stopped.resumes && m.failing == stopped.failing
	switch {
	case m.uncached || stopped.uncached:
	case own == 0:
		flushes = flushes[:known]
	case own < all && undisturbed:
		flushes = flushes[:len(flushes)-1]
	}
	if len(flushes) == 0 {
		return 0
	}
	return flushes[len(flushes)-1]
}

// CutPower takes back the writes that the guest has not flushed, as far as they were watched, and ends the watch. If
// survives is not nil, it decides about each sector. Snapshots and their records see the changes like the guest's own.
//
// Preconditions: the guest was stopped after MarkPower, and stays so.
// On error: the disk has lost some of those sectors, or none. The guest must not run before EndFault or the Undo.
func (d *Disks) CutPower(ctx context.Context, m Mark, survives func() bool) (loss writelog.Loss, err error) {
	err = d.withRack(ctx, m.disk, func(r *rack) (err error) {
		if loss, err = r.cut(ctx, m, survives); err != nil {
			return err
		}
		return errors.Join(r.endWatching(ctx), r.sweep(ctx))
	})
	return loss, err
}

func (r *rack) cut(ctx context.Context, m Mark, survives func() bool) (loss writelog.Loss, err error) {
	stopped, err := r.mark(ctx)
	if err != nil {
		return loss, err
	}
	before, err := os.Open(r.path(beforeFile))
	if err != nil {
		return loss, err
	}
	defer func() { err = errors.Join(err, before.Close()) }()
	file, err := os.Open(r.path(logFile))
	if err != nil {
		return loss, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return loss, err
	}
	size := r.block.Inserted.Image.Size
	log, err := writelog.Read(file, info.Size(), size)
	if err != nil {
		return loss, err
	}
	if err := r.disks.listen(ctx); err != nil {
		return loss, err
	}
	export := readOnlyExport(r.id+floor, r.id+floor)
	export["writable"] = true
	err = r.do(ctx, // a device lets nobody else write to its nodes
		addNode(&options{Driver: "null-co", Name: r.id + standIn, Size: size}),
		switchRelay(r.id+middle, r.id+standIn),
		&qmp.Call{Name: "block-export-add", Arguments: export})
	if err != nil {
		return loss, err
	}
	disk, err := r.disks.dial(ctx, r.id+floor, "")
	if err != nil {
		return loss, err
	}
	cut := writelog.Cut{Flushed: m.flushed(stopped, log.Flushes()), Survives: survives, Before: before}
	loss, err = log.Replay(cut, func(p []byte, off int64) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return disk.WriteAt(ctx, p, off)
	})
	return loss, errors.Join(err, disk.Close())
}
