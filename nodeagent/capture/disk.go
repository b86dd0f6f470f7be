package capture

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/nodeagent/storage"
	"fermata/protocol/failpoint"
	"fermata/vmm"
)

// closeBudget bounds how long the end of a snapshot may take. The machine removes it at the latest
// when the next one is made.
const closeBudget = 10 * time.Second

// Disk is a Volume that captures a disk live. At the instant, the machine begins to keep the old
// content of blocks that the guest overwrites (vmm.DiskSnapshotter). So the pause does not grow with
// what the guest has written.
type Disk struct {
	Machine vmm.DiskSnapshotter
	Name    string // name of the disk
	// Dir is the directory of the scratch file with the old content, and ScratchBytes the limit of
	// its size. If the guest overwrites more before it was read, the instant is given up.
	Dir          string
	ScratchBytes int64

	// Both are nil before Arm.
	snapshot vmm.DiskSnapshot
	scratch  *os.File
}

// Arm implements Volume. It returns vmm.ErrUnsupported if the disk can only be copied.
func (d *Disk) Arm(ctx context.Context, _ bool) error {
	path := filepath.Join(d.Dir, "scratch-"+d.Name)
	// An agent that died between the next two calls has left an empty file.
	scratch, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	var snapshot vmm.DiskSnapshot
	if err = os.Remove(path); err == nil { // frees the space as soon as nobody uses the file
		snapshot, err = d.Machine.SnapshotDisk(ctx, d.Name, scratch, d.ScratchBytes)
	}
	if err != nil {
		return errors.Join(err, scratch.Close())
	}
	d.snapshot, d.scratch = snapshot, scratch
	return failpoint.Inject(ctx, failpoint.AgentAfterArmDisk)
}

// Rearm implements Volume.
func (d *Disk) Rearm(context.Context) error { return nil }

// Fix implements Volume.
func (d *Disk) Fix(ctx context.Context, _ time.Duration, _ Hidden) (Instant, error) {
	if err := d.snapshot.Fix(ctx); err != nil {
		return nil, d.wrap("take", err)
	}
	return &diskInstant{disk: d}, failpoint.Inject(ctx, failpoint.AgentAfterFixDisk)
}

// Disarm implements Volume. It also ends the instant.
func (d *Disk) Disarm() error {
	if d.snapshot == nil {
		return nil
	}
	injected := failpoint.Inject(context.Background(), failpoint.AgentBeforeCloseDisk)
	_ = d.scratch.Close() // nobody reads what was written
	ctx, cancel := context.WithTimeout(context.Background(), closeBudget)
	defer cancel()
	return errors.Join(injected, d.wrap("end", d.snapshot.Close(ctx)))
}

// wrap adds the operation and the disk to an error, and unix.ENOSPC if the scratch file was the
// reason.
func (d *Disk) wrap(what string, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, vmm.ErrSnapshotBroken) && d.scratchFull() {
		err = fmt.Errorf("%w: %w", err, unix.ENOSPC)
	}
	return fmt.Errorf("%s snapshot of disk %s: %w", what, d.Name, err)
}

// scratchFull reports whether the scratch file has nearly reached its limit, or the file system is
// nearly full. The machine does not say which write has failed.
func (d *Disk) scratchFull() bool {
	const nearly = 1 << 20 // bytes; more than a machine needs to keep one write
	var file unix.Stat_t
	var fs unix.Statfs_t
	fd := int(d.scratch.Fd())
	if unix.Fstat(fd, &file) != nil || unix.Fstatfs(fd, &fs) != nil {
		return false
	}
	return file.Blocks*512 >= d.ScratchBytes-nearly || int64(fs.Bavail)*fs.Bsize < nearly
}

// diskInstant is the Instant of a Disk. It does not delay writes of the guest.
type diskInstant struct {
	Nothing
	disk *Disk
}

// Open implements Instant. The first object is the content of the disk, as far as it differs from
// the base image. The second one says which parts these are.
func (i *diskInstant) Open(ctx context.Context) ([]Object, error) {
	d := i.disk
	extents, err := d.snapshot.Open(ctx)
	if err != nil {
		return nil, d.wrap("open", err)
	}
	source := diskSource{d, extents}
	// It may take long until the disk is stored, and parts without data are never read.
	if err := d.snapshot.Release(ctx, extent.Of(extent.Extent{Len: extents.Size}).Subtract(source.Data())); err != nil {
		return nil, d.wrap("open", err)
	}
	return []Object{
		{storage.KindDiskData, d.Name, source},
		{storage.KindDiskMap, d.Name, storage.DiskMap(extents.Own, extents.Size)},
	}, failpoint.Inject(ctx, failpoint.AgentAfterOpenDisk)
}

// Whole implements Instant.
func (i *diskInstant) Whole(ctx context.Context) error {
	return i.disk.wrap("check", i.disk.snapshot.Intact(ctx))
}

// Keep implements Instant.
func (i *diskInstant) Keep() { i.disk.snapshot.Keep() }

// Close implements Instant.
func (i *diskInstant) Close() error { return i.disk.Disarm() }

// diskSource is the content of a disk at an instant, without what its base image holds.
type diskSource struct {
	disk    *Disk
	extents vmm.DiskExtents
}

// ReadAt implements repository.Source.
func (s diskSource) ReadAt(p []byte, off int64) (int, error) {
	if err := failpoint.Inject(context.Background(), failpoint.AgentBeforeReadDisk); err != nil {
		return 0, err
	}
	n, err := s.disk.snapshot.ReadAt(p, off)
	if err == io.EOF {
		return n, err
	}
	return n, s.disk.wrap("read", err)
}

// Release implements repository.Releaser.
func (s diskSource) Release(parts extent.Set) error {
	return s.disk.wrap("read", s.disk.snapshot.Release(context.Background(), parts))
}

// Size implements repository.Source.
func (s diskSource) Size() int64 { return s.extents.Size }

// Data implements repository.Source.
func (s diskSource) Data() extent.Set {
	return storage.DiskParts(s.extents.Own, s.extents.Size).Subtract(s.extents.Zero)
}

// Changed implements repository.Tracked.
func (s diskSource) Changed() extent.Set {
	if !s.extents.Known {
		return extent.Of(extent.Extent{Len: s.extents.Size})
	}
	return s.extents.Changed
}

// Lost implements Forgetful.
func (s diskSource) Lost() string { return s.extents.Lost }

// Urgent implements repository.Tracked. The guest never waits for a reader.
func (diskSource) Urgent() (off int64, ok bool) { return 0, false }
