package lifecycle

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
)

// placeDisks opens the images of the guest's disks, and creates or restores the overlays. The
// caller must close the files of the returned disks, also after an error.
func (b *builder) placeDisks(ctx context.Context) (disks []qemu.Disk, err error) {
	for _, spec := range b.guest.Spec.Disks {
		d, err := b.placeDisk(ctx, spec)
		disks = append(disks, d)
		if err != nil {
			return disks, fmt.Errorf("disk %s: %w", spec.Name, err)
		}
	}
	return disks, nil
}

func (b *builder) placeDisk(ctx context.Context, spec *api.DiskSpec) (qemu.Disk, error) {
	if spec.Image != "" {
		return qemu.Disk{}, fault.New(fault.Invalid, "this agent cannot use base images in the repository; give a path")
	}
	base, err := b.keeper.Images.OpenDisk(ctx, b.image, spec, &b.guest.Bases)
	if err != nil {
		return qemu.Disk{Backing: base}, err
	}
	d := diskOf(b.guest, spec)
	if spec.ReadOnly {
		d.Backing, d.Device, d.File, d.Header = base.Backing, base.Device, base.File, base.Header
		return d, nil
	}
	d.Backing = base
	if file := storage.Find(b.image, storage.KindDisk, spec.Name); file != nil {
		err = b.readFile(ctx, file, d.Path)
	} else {
		err = b.createOverlay(ctx, d.Path, spec, base)
	}
	if err != nil {
		return d, err
	}
	if d.File, err = os.OpenFile(d.Path, os.O_RDWR|unix.O_NOFOLLOW, 0); err != nil {
		return d, err
	}
	if err := hostfile.CheckOverlay(d.File, spec); err != nil {
		return d, err
	}
	return d, hostfile.LimitOverlay(d)
}

// diskOf converts a disk's specification to the driver's configuration, without its images.
func diskOf(g *guest.Guest, spec *api.DiskSpec) qemu.Disk {
	d := qemu.Disk{
		Name: spec.Name, Path: spec.Path, Format: qemu.DiskFormat(spec.Format), ReadOnly: spec.ReadOnly, NoFlush: spec.NoFlush,
		WriteError: qemu.OnError(spec.Werror), ReadError: qemu.OnError(spec.Rerror), QuotaBytes: spec.QuotaBytes,
	}
	if spec.Cdrom {
		d.Drive = disk.SCSICDROM
	} else if spec.Bus == api.BusSCSI {
		d.Drive = disk.SCSIDisk
	}
	if !d.ReadOnly {
		d.Path, d.Format = hostfile.OverlayPath(g.Dir, spec.Name), qemu.QCOW2
	}
	return d
}

// createOverlay creates a disk's overlay. It holds what it held in the image, if there is one.
func (b *builder) createOverlay(ctx context.Context, path string, spec *api.DiskSpec, base *qemu.Image) error {
	layout, err := b.keeper.planOverlay(ctx, b.reader, b.image, spec, base)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := layout.WriteTables(f); err != nil {
		return fmt.Errorf("create overlay: %w", err)
	}
	if data := storage.Find(b.image, storage.KindDiskData, spec.Name); data != nil {
		if err := b.readObject(ctx, data, layout.Disk(f)); err != nil {
			return err
		}
	}
	return f.Close()
}

// planOverlay plans a disk's overlay. image is nil if the guest boots afresh.
func (k *Keeper) planOverlay(ctx context.Context, reader *repository.Reader, image *api.GuestImage, spec *api.DiskSpec, base *qemu.Image) (*qcow2.Layout, error) {
	overlay, err := k.Files.NewOverlay(ctx, spec, base)
	if err == nil && image != nil {
		// The disk may have been resized.
		overlay.Size = int64(storage.Find(image, storage.KindDiskData, spec.Name).GetSizeBytes())
		overlay.Held, overlay.NonZero, err = storage.DiskClusters(ctx, reader, image, spec.Name, overlay.Size)
	}
	if err != nil {
		return nil, err
	}
	if overlay.Backing == "" {
		overlay.Held = overlay.NonZero // zeros have nothing to hide, so they need no tables
	}
	layout, err := overlay.Layout()
	return layout, fault.Wrap(fault.Invalid, err, "")
}
