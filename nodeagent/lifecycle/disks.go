package lifecycle

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
)

// placeDisks opens the images of the guest's disks, and creates or restores the overlays. The
// caller must close the files of the returned disks, also after an error.
func (b *builder) placeDisks(ctx context.Context) ([]qemu.Disk, error) {
	b.guest.Bases.Load(nil) // a faster way that has failed may have left some
	disks := make([]qemu.Disk, len(b.guest.Spec.Disks))
	g, ctx := crew.New(ctx)
	for i, spec := range b.guest.Spec.Disks {
		g.Go(func() (err error) {
			if disks[i], err = b.placeDisk(ctx, spec); err != nil {
				return fmt.Errorf("disk %s: %w", spec.Name, err)
			}
			return nil
		})
	}
	return disks, g.Wait()
}

func (b *builder) placeDisk(ctx context.Context, spec *api.DiskSpec) (qemu.Disk, error) {
	base, err := b.keeper.Images.OpenDisk(ctx, b.image, spec, &b.guest.Bases)
	if g := b.guest.Spec; err == nil && b.image == nil { // a checkpoint needs its images as they are
		err = b.keeper.Files.CheckContent(ctx, base, g.Kernel != "" || spec != g.Disks[0])
	}
	if err == nil {
		err = b.keeper.Files.Lock(ctx, base)
	}
	if err == nil && spec.Image != "" {
		base, err = b.openStored(ctx, spec)
	}
	if err != nil {
		return qemu.Disk{Backing: base}, err
	}
	d := diskOf(b.guest, spec)
	if spec.ReadOnly {
		d.Backing, d.Device, d.Server, d.File, d.Header = base.Backing, base.Device, base.Server, base.File, base.Header
		d.Shared = base.Shared
		return d, nil
	}
	d.Backing = base
	var rest *remainder // nil: the overlay is complete
	if file := storage.Find(b.image, storage.KindDisk, spec.Name); file != nil {
		rest, err = b.restoreOverlayFile(ctx, d.Path, file)
	} else {
		rest, err = b.createOverlay(ctx, d.Path, spec, base)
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
	if err := hostfile.LimitOverlay(d); err != nil || rest == nil {
		return d, err
	}
	d.Server, err = b.serveOverlay(ctx, d, rest)
	return d, err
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
	} else if spec.Image != "" {
		d.Path, d.Format = filepath.Join(g.Dir, hostfile.BaseLink(spec.Name)), qemu.Raw
	}
	return d
}

// createOverlay creates a disk's overlay. It holds what it held in the image, if there is one,
// except for the remainder of a lazy disk.
func (b *builder) createOverlay(ctx context.Context, path string, spec *api.DiskSpec, base *qemu.Image) (rest *remainder, err error) {
	layout, err := b.keeper.planOverlay(ctx, b.reader, b.image, spec, base)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := layout.WriteTables(f); err != nil {
		return nil, fmt.Errorf("create overlay: %w", err)
	}
	switch data := storage.Find(b.image, storage.KindDiskData, spec.Name); {
	case data == nil:
	case b.isLazy(layout.Bytes() - layout.TableBytes()):
		rest, err = remainderOf(layout, data)
	default:
		err = b.readObject(ctx, data, layout.Disk(f))
	}
	if err != nil {
		return nil, err
	}
	return rest, f.Close()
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
