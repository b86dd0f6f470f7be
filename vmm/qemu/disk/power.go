package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm"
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
	cutFile    = "-cut"    // empty; exists if the watch belongs to a power cut, and not only to a stall
	downFile   = "-down"   // empty; tells the next watch that a cut has ended the last, and nothing has run since
	recordFile = "-record" // empty; exists during Record, even while there is no watch
	stallFile  = "-stall"  // likewise for a Stall that has a watch
)

func (r *rack) watchFiles() []string {
	return []string{r.path(beforeFile), r.path(logFile), r.path(marksFile), r.path(cutFile)}
}

// ownFiles returns the files that end with a fault, even if the watch does not.
func (r *rack) ownFiles(e Effect) []string {
	return map[Effect][]string{
		Watch: append(r.keptFiles(), r.path(cutFile)), Record: {r.path(recordFile)}, Stall: {r.path(stallFile)},
	}[e]
}

// wantsWatch reports whether a fault needs a watch for power cuts that are still to come.
func (r *rack) wantsWatch() bool { return r.hasFile(recordFile) || r.hasFile(stallFile) }

func (r *rack) hasFile(part string) bool {
	_, err := os.Stat(r.path(part))
	return err == nil
}

func (r *rack) awaitsCut() bool { return r.hasFile(cutFile) }

func removeFiles(paths ...string) error {
	for _, path := range paths {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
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

// watchFor puts the watch in, and creates the file of the fault that needs it.
func (r *rack) watchFor(ctx context.Context, owner string) error {
	if err := r.watch(ctx); err != nil {
		return err
	}
	return os.WriteFile(r.path(owner), nil, 0o600)
}

// release ends the part that a fault has in the watch. Record and Stall keep a watch going, and get a new one after a
// cut.
func (r *rack) release(ctx context.Context, e Effect) error {
	if err := removeFiles(r.ownFiles(e)...); err != nil {
		return err
	}
	if err := r.settleWatch(ctx, e); err != nil || e != Watch {
		return err
	}
	return removeFiles(r.path(downFile))
}

// settleWatch leaves the disk with a watch if a fault needs one after the end of another, and otherwise without.
func (r *rack) settleWatch(ctx context.Context, ended Effect) error {
	wanted := r.wantsWatch()
	if r.watched() && wanted || r.awaitsCut() {
		return nil
	}
	if ended == Record && r.limit() != "" { // the switch would let waiting requests pass; the limit's end does it
		return nil
	}
	if err := r.endWatching(ctx); err != nil || !wanted {
		return err
	}
	if err := r.sweep(ctx); err != nil {
		return err
	}
	return r.watch(ctx)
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
			return r.do(ctx, addNode(&options{
				Driver: "copy-before-write", Name: r.id + watch, Target: before, File: r.logger(log),
			}))
		})
	})
	if err != nil {
		return err
	}
	first := unprompted
	if r.wantsWatch() && !r.hasFile(downFile) { // a sentry or a failed cut has ended the previous watch
		first = dropped
	}
	if err := r.mark(ctx, first); err != nil {
		return err
	}
	return errors.Join(r.do(ctx, switchRelay(r.id+middle, r.id+watch)), r.read(ctx))
}

// logger returns the two nodes between the watch and the floor.
//
// blkdebug flushes its child, and then QEMU does so again (blkdebug_co_flush, and bdrv_co_flush in block/io.c). If a
// write ends in between, the log gets two flushes for one of the guest's. With no-flush, only QEMU's step is left. The
// child must not inherit that option.
//
// From version 10 on, no-flush also drops the flag of a forced write (commit 2f3b6e61f692). None gets here: the logger
// does not offer it, so the watch flushes instead. But they reach the filter of Fail, so that one lacks the option.
func (r *rack) logger(log *options) *options {
	return &options{
		Driver: "blkdebug", Errors: failAll(unix.ENOTSUP, "write-zeroes"), Cache: map[string]bool{"no-flush": true},
		Image: &options{
			Driver: "blklogwrites", File: r.ref(floor), Log: log, Interval: endless, Cache: map[string]bool{"no-flush": false},
		},
	}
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
