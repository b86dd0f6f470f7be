package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

const (
	// guardPoll is the interval between two looks at the scratch file of a backup. A guest that writes
	// 2 GB/s exceeds the limit by 20 MB.
	guardPoll = 10 * time.Millisecond

	// lastRoom is the free space of a file system at which a backup is given up, in bytes. A backup with a
	// small limit leaves a quarter of that limit.
	lastRoom = 256 << 20
)

// backup is the method of a snapshot in a QEMU that does not let us add a copy-before-write filter, such as
// Red Hat's. A backup job that copies nothing by itself (sync=none) inserts the same filter, and the scratch
// file has the disk as its backing image:
//
//	device ── filter of the job ── disk
//	                  │             │
//	               scratch ─────────┘
//
// If this filter cannot write to the scratch file, it fails the guest's write. (QEMU 10.1 can give up instead,
// but then nothing tells a reader of the scratch file.) So QEMU gets no limit for the file, and guard cancels the
// job in time. If the file system fills up all the same, QEMU pauses the guest and repeats the write later.
// For a disk that reports errors to the guest instead, the space for the whole disk is reserved.
//
// The filter of a job ignores the guest's discards, which a disk may always do.
type backup struct {
	mon      *monitor.Monitor
	id       string   // of the job
	scratch  *os.File // our own descriptor; closed when the job has ended
	limit    int64
	reserved bool // the scratch file has all the space that it can need

	givenUp atomic.Pointer[error] // why the job is cancelled; set before QEMU is told
	ended   atomic.Bool           // the job does not exist any more
}

// hasFilter reports whether QEMU lets us add the filter and its view. Its schema lists them even if it does
// not, so hasFilter tries the view on an empty node. That driver is of use only with the filter.
//
// Preconditions: the caller holds changing.
func (d *Disks) hasFilter(ctx context.Context, id string) (bool, error) {
	if d.filters != nil {
		return *d.filters, nil
	}
	err := d.Monitor.Execute(ctx, "blockdev-add", map[string]any{
		"driver": "snapshot-access", "node-name": id + view, "file": map[string]string{"driver": "null-co"},
	}, nil)
	has := err == nil
	if has {
		err = d.Monitor.Batch(ctx, deleteNode(id+view))
	} else {
		err = unlessRefused(err)
	}
	if err == nil {
		d.filters = &has
	}
	return has, err
}

// prepareBackup formats the scratch file for a backup job.
func (s *Snapshot) prepareBackup(ctx context.Context, disk blockInfo, scratch *os.File, limit int64) error {
	b := &backup{mon: s.disks.Monitor, id: s.id + backupJob, limit: limit}
	pauses, err := s.pausesWhenFull(ctx, disk)
	if err != nil {
		return err
	}
	if err := scratch.Truncate(0); err != nil { // its length shall show what QEMU has used
		return err
	}
	if err := qcow2.Empty(s.size).WriteTables(scratch); err != nil {
		return err
	}
	if b.reserved = !pauses; b.reserved {
		if err := reserve(scratch, s.size, limit); err != nil {
			return fmt.Errorf("%w: this QEMU would fail the guest's writes if the scratch file were full, and %w; "+
				"let the disk pause the guest when there is no space (werror=enospc), or raise the agent's scratch_mib",
				vmm.ErrUnsupported, err)
		}
	}
	if b.scratch, err = descriptor.CopyFile(scratch); err == nil {
		s.backup = b
	}
	return err
}

// pausesWhenFull reports whether QEMU pauses the guest if a write to the disk finds no space.
func (s *Snapshot) pausesWhenFull(ctx context.Context, disk blockInfo) (bool, error) {
	mon := s.disks.Monitor
	var policy string
	err := mon.Execute(ctx, "qom-get", map[string]string{"path": s.device, "property": "werror"}, &policy)
	if err != nil || policy != "auto" {
		return policy == "enospc" || policy == "stop", unlessRefused(err)
	}
	// The policy is that of the drive, which QMP does not report. A drive has a status if it pauses the guest
	// for writes or for reads (blk_iostatus_is_enabled in block/block-backend.c).
	arguments, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", mon.PID()))
	onlyReads := slices.ContainsFunc(bytes.Split(arguments, []byte{0}), func(a []byte) bool {
		has := func(option string) bool { return bytes.Contains(a, []byte(option)) }
		return has("rerror=stop") && (has("werror=report") || has("werror=ignore"))
	})
	return disk.IOStatus != "" && !(disk.Device != "" && onlyReads), err
}

// reserve allocates the space that a scratch file needs if the guest overwrites a whole disk of size bytes.
func reserve(scratch *os.File, size, limit int64) error {
	const tableShare = 4096 // the tables take 10 bytes for a cluster of 64 KiB
	need := size + size/tableShare + scratchLeast
	if need > limit {
		return fmt.Errorf("its limit of %d MiB is less than the %d MiB that it may need", limit>>20, need>>20)
	}
	err := descriptor.With(scratch, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, need) })
	if err != nil {
		return fmt.Errorf("%d MiB cannot be reserved for it: %w", need>>20, err)
	}
	return nil
}

// backupNodes is nodes for a backup job.
func (s *Snapshot) backupNodes(scratch string) []*qmp.Call {
	noFlush := map[string]bool{"no-flush": true}
	return []*qmp.Call{s.addBitmap(), {Name: "blockdev-add", Arguments: map[string]any{
		"driver": "qcow2", "node-name": s.id + scratchFile, "backing": s.node, "cache": noFlush,
		"file": map[string]any{"driver": "file", "filename": scratch, "cache": noFlush},
	}}}
}

// startBackup starts the job, and so fixes the instant.
func (s *Snapshot) startBackup(ctx context.Context) error {
	defer func() { go s.backup.guard() }() // the job may start even if we get no answer
	return s.disks.Monitor.Execute(ctx, "blockdev-backup", map[string]string{
		"job-id": s.backup.id, "device": s.node, "target": s.id + scratchFile, "sync": "none",
		"filter-node-name": s.id + jobFilter,
	}, nil)
}

// guard cancels the job before its scratch file runs out of space. It returns when the job has ended, or when
// the machine is no longer ours.
func (b *backup) guard() {
	defer b.scratch.Close()                                                // nobody reads it any more
	_ = wait.Until(context.Background(), guardPoll, func() (bool, error) { // the function returns no error
		if b.ended.Load() || b.mon.Detached() {
			return true, nil
		}
		if b.check() == nil {
			return false, nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
		defer cancel()
		return unlessGone(cancelJob(ctx, b.mon, b.id)) == nil, nil
	})
}

// end frees the scratch file. It is idempotent.
func (b *backup) end() {
	b.ended.Store(true)
	_ = b.scratch.Close() // nobody reads it any more
}

// endBackup frees the scratch file of a backup job that QEMU does not run.
func (s *Snapshot) endBackup() {
	if s.backup != nil {
		s.backup.end()
	}
}

// reason returns why the job was given up, or nil.
func (b *backup) reason() error {
	if why := b.givenUp.Load(); why != nil {
		return *why
	}
	return nil
}

// check gives the job up if its scratch file is running out of space, and returns the result of reason.
func (b *backup) check() error {
	var file unix.Stat_t
	var fs unix.Statfs_t
	err := descriptor.With(b.scratch, func(fd int) error {
		return errors.Join(unix.Fstat(fd, &file), unix.Fstatfs(fd, &fs))
	})
	switch {
	case err != nil:
		err = fmt.Errorf("%w: examine its scratch file: %w", vmm.ErrSnapshotBroken, err)
	case !b.reserved && (file.Size > b.limit || int64(fs.Bavail)*fs.Bsize < min(lastRoom, b.limit/4)):
		err = fmt.Errorf("%w: its scratch file is full: %w", vmm.ErrSnapshotBroken, unix.ENOSPC)
	default:
		return b.reason()
	}
	b.givenUp.CompareAndSwap(nil, &err)
	return b.reason()
}

// intact returns nil if the job still runs. Without it, the scratch file shows the present disk.
func (b *backup) intact(ctx context.Context) error {
	var jobs []blockJob
	if err := b.mon.Execute(ctx, "query-block-jobs", nil, &jobs); err != nil {
		return err
	}
	if err := b.check(); err != nil {
		return err
	}
	if !slices.ContainsFunc(jobs, func(j blockJob) bool { return j.ID == b.id && j.copies() }) {
		return fmt.Errorf("%w: somebody has cancelled the job %s in QEMU", vmm.ErrSnapshotBroken, b.id)
	}
	return nil
}

// backupZeros is zeros for a backup job. QEMU looks at the scratch file first, and then at the disk, so it
// may describe a part that the guest has zeroed in between. But the old content of that part is in the
// scratch file when we ask again.
func (s *Snapshot) backupZeros(ctx context.Context) (extent.Set, error) {
	zero, err := s.where(ctx, view, allocation, func(flags uint32) bool { return flags&zeroFlag != 0 })
	if err != nil || zero.Empty() {
		return zero, err
	}
	data, err := s.where(ctx, view, allocation, func(flags uint32) bool { return flags&zeroFlag == 0 })
	return zero.Subtract(data), err
}

// blockJob is one entry in the answer to query-block-jobs (BlockJobInfo in qapi/block-core.json).
type blockJob struct {
	ID     string `json:"device"`
	Type   string `json:"type"`
	Status string `json:"status"`
}

// copies reports whether the filter of a backup job is certain to be in place.
func (j blockJob) copies() bool {
	return j.Status == "created" || j.Status == "running" || j.Status == "paused"
}

func cancelJob(ctx context.Context, mon *monitor.Monitor, id string) error {
	return unlessRefused(mon.Execute(ctx, "job-cancel", map[string]string{"id": id}, nil)) // it may be ending
}

// endJobs cancels the unwanted jobs of snapshots, and waits until QEMU has removed them and their filters.
func (d *Disks) endJobs(ctx context.Context, unwanted func(name string) bool) error {
	if err := d.awaitAnswers(ctx); err != nil { // QEMU's main loop waits for the disk to remove a filter
		return err
	}
	err := wait.Until(ctx, exportPoll, func() (bool, error) {
		var jobs []blockJob
		if err := d.Monitor.Execute(ctx, "query-block-jobs", nil, &jobs); err != nil {
			return false, err
		}
		jobs = slices.DeleteFunc(jobs, func(j blockJob) bool { return !unwanted(j.ID) })
		for _, j := range jobs {
			if err := cancelJob(ctx, d.Monitor, j.ID); err != nil {
				return false, err
			}
		}
		return len(jobs) == 0, nil
	})
	if err != nil {
		return err
	}
	return d.resumeAfterBackup(ctx)
}

// resumeAfterBackup resumes an adopted guest that the scratch file of a backup job may have paused, because
// its owner would not know why. If the guest's own disk is full, QEMU pauses the guest again.
func (d *Disks) resumeAfterBackup(ctx context.Context) error {
	if !d.Others {
		return nil // the agent resumes its own guests
	}
	failed, err := d.Errors(ctx)
	if err != nil || len(failed) == 0 || slices.ContainsFunc(failed, func(e vmm.DiskError) bool { return !e.NoSpace }) {
		return err
	}
	return d.Monitor.Execute(ctx, "cont", nil, nil)
}
