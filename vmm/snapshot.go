package vmm

import (
	"context"
	"errors"
	"io"
	"os"

	"fermata/imageio/extent"
)

// ErrSnapshotBroken means that a disk's snapshot was given up so that the guest could continue:
// the old content of a block could not be kept, because the scratch file was full or did not
// answer. The guest has not noticed.
var ErrSnapshotBroken = errors.New("snapshot of the disk was given up")

// DiskSnapshotter is implemented by machines that can keep a disk as it was at one instant while
// the guest continues to write to it.
type DiskSnapshotter interface {
	// SnapshotDisk prepares a snapshot of a disk while the guest runs. There is at most one for
	// each disk at a time.
	//
	// scratch is an empty file, open for reading and writing. It receives the old content of
	// blocks that the guest overwrites while the snapshot exists, at most limit bytes, which is
	// at least 1 MiB. The machine keeps a descriptor of its own, so the caller may close and
	// remove the file at once. A write of the guest waits for the scratch file at most 4 s. Then
	// the snapshot is given up.
	//
	// Errors wrap ErrUnsupported, with the reason, if snapshots of this disk are not possible.
	// They wrap ErrDiskBusy or ErrUnsavable if a copy of its file would be wrong, too.
	SnapshotDisk(ctx context.Context, disk string, scratch *os.File, limit int64) (DiskSnapshot, error)
}

// DiskSnapshot is the content of a disk at one instant, as the guest sees the disk.
//
//	SnapshotDisk ── Fix ── Open ── (reads) ── Keep ── Close
//	            guest paused
//
// Concurrency: ReadAt and Release may be called from several goroutines at a time, the other methods
// from one.
type DiskSnapshot interface {
	// Fix fixes the instant.
	//
	// Preconditions: the guest is stopped, else ErrNotStopped.
	Fix(ctx context.Context) error

	// Open makes the content readable and returns its extents. The guest may run.
	Open(ctx context.Context) (DiskExtents, error)

	// ReadAt reads the content. Errors wrap ErrSnapshotBroken if it was given up.
	io.ReaderAt

	// Release says that parts will not be read again. The machine may then stop keeping their old
	// content, so that writes to them cost neither time nor space in the scratch file. Reading them
	// afterwards may fail, but never returns other content.
	Release(ctx context.Context, parts extent.Set) error

	// Intact returns nil if everything that was read belongs to the instant, and otherwise an
	// error that wraps ErrSnapshotBroken.
	Intact(ctx context.Context) error

	// Keep makes the next snapshot report what was written since this one. It may be called after
	// Close.
	Keep()

	// Close ends the snapshot and removes everything that it needed in the machine. It is
	// idempotent. The guest keeps running. If Close fails, for example because the scratch file
	// does not answer, the machine keeps trying in the background.
	Close(ctx context.Context) error
}

// DiskExtents describes the content of a snapshot. All extents are multiples of 4 KiB, except at
// the end of the disk.
type DiskExtents struct {
	Size int64 // size of the disk, bytes

	// Own are the parts that the disk's topmost image holds, zeros among them. The other parts
	// are those of its base image. It may contain a little more, with the base image's content.
	// It consists of clusters of 64 KiB. Without a base image, it is the whole disk.
	Own extent.Set

	// Zero are parts that are known to hold only zeros, for example because the guest has
	// discarded them. They need not be read.
	Zero extent.Set

	// Changed are the parts that may have been written since the last snapshot that was kept,
	// and all parts of Own that were not part of it then. It only has a meaning if Known is set;
	// otherwise every part may have been written.
	Changed extent.Set
	Known   bool
	// Lost says why the changes are not known although a snapshot was kept; otherwise it is empty.
	Lost string
}
