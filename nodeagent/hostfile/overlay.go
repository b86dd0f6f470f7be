package hostfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
)

// OverlayPath returns the path of a disk's overlay. dir is the runtime directory of the guest.
func OverlayPath(dir, disk string) string { return filepath.Join(dir, "disk-"+disk+".qcow2") }

// BaseLink returns the name of the link, beside a disk's overlay, to the node's copy of a base image
// in the repository.
func BaseLink(disk string) string { return "disk-" + disk + ".base" }

// backing returns what the header of a disk's overlay says about its base image. It is the same on
// all nodes.
func backing(spec *api.DiskSpec) (path, format string) {
	if spec.Image != "" {
		return BaseLink(spec.Name), string(qemu.Raw)
	}
	return spec.Path, spec.Format
}

// NewOverlay describes the copy-on-write file that receives a guest's writes to a disk, so that the
// base image is never written. It holds nothing yet. base is nil for an empty disk.
func (f *Files) NewOverlay(ctx context.Context, spec *api.DiskSpec, base *qemu.Image) (qcow2.Overlay, error) {
	size, err := f.imageSize(ctx, base)
	if spec.Image != "" { // the node may not have it yet
		size = spec.ImageContent.GetSizeBytes()
	}
	if err == nil && spec.SizeBytes != 0 && spec.SizeBytes < size {
		err = fault.New(fault.Invalid, "its size is %d bytes, but its base image has %d; raise the size, or leave it out", spec.SizeBytes, size)
	}
	size = max(size, spec.SizeBytes)
	path, format := backing(spec)
	// QEMU rounds the size of a disk up to whole sectors.
	return qcow2.Overlay{Size: (int64(size) + 511) &^ 511, Backing: path, BackingFormat: format}, err
}

// CheckQuota refuses an overlay of size bytes if that is more than the quota of its disk.
func CheckQuota(size, quota uint64) error {
	if quota != 0 && size > quota {
		return fault.New(fault.Invalid, "the overlay has %d bytes, more than its quota of %d", size, quota)
	}
	return nil
}

// LimitOverlay extends an overlay's file to the size of its quota, without allocating space.
func LimitOverlay(d qemu.Disk) error {
	if d.QuotaBytes == 0 {
		return nil
	}
	fi, err := d.File.Stat()
	if err != nil {
		return err
	}
	if err := CheckQuota(uint64(fi.Size()), d.QuotaBytes); err != nil {
		return err
	}
	if err := d.File.Truncate(int64(d.QuotaBytes)); err != nil {
		return fmt.Errorf("extend the overlay to its quota: %w", err)
	}
	return nil
}

// WidenOverlay appends a hole for the guest's writes to an overlay that cannot grow, because QEMU
// reaches it through a server. The hole has twice the size of the disk, and between 1 GiB and 1 TiB. A
// guest that fills it pauses until the overlay can grow again. An overlay with a quota never grows.
func WidenOverlay(d qemu.Disk) error {
	h, err := readHeader(d.File)
	if err != nil || d.QuotaBytes != 0 {
		return err
	}
	fi, err := d.File.Stat()
	if err != nil {
		return err
	}
	return d.File.Truncate((fi.Size() + 2*int64(min(max(h.Size, 1<<29), 1<<39))) &^ (qcow2.ClusterBytes - 1))
}

// CheckOverlay refuses the file of an overlay from a checkpoint unless its backing file is the base
// image in the specification. Somebody may have changed the overlay in the repository, so its header
// is not trusted.
func CheckOverlay(f io.ReaderAt, spec *api.DiskSpec) error {
	h, err := readHeader(f)
	if _, unread := errors.AsType[*os.PathError](err); unread {
		return err
	}
	if err != nil {
		return fault.Wrap(fault.Corrupt, err, "overlay in the checkpoint")
	}
	if path, format := backing(spec); h.Backing != path || h.BackingFormat != format {
		return fault.New(fault.Corrupt, "the overlay in the checkpoint has backing file %q (%s), but the specification names %s (%s)",
			h.Backing, h.BackingFormat, path, format)
	}
	return nil
}
