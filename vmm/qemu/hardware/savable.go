package hardware

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// Savable returns an error if the machine has a device whose state QEMU cannot save. Never use
// the command xen-save-devices-state on such a machine: it does not check this, and either
// crashes QEMU (nvme in 7.2) or silently omits the device.
//
// Errors wrap vmm.ErrUnsavable and name the devices.
func Savable(ctx context.Context, mon *monitor.Monitor) error {
	progress, err := mon.Migration(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, reason := range progress.Blocked {
		errs = append(errs, fmt.Errorf("%w: QEMU cannot save it: %s; unplug the device, or start the guest without it", vmm.ErrUnsavable, reason))
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	version, err := mon.Version(ctx)
	if err != nil {
		return err
	}
	err = eachPeripheral(ctx, mon, func(path, kind string) error {
		// Some of these have no blocker, but only a migration saves or unplugs them (hw/vfio/migration.c).
		if strings.HasPrefix(kind, "vfio-") {
			errs = append(errs, fmt.Errorf("%w: device %s (%s) is passed through from the host, and a checkpoint cannot "+
				"contain its state; unplug it, or start the guest without it", vmm.ErrUnsavable, filepath.Base(path), kind))
		} else if losesState(version, kind) {
			errs = append(errs, fmt.Errorf("%w: QEMU %s loses the state of device %s (%s); unplug it, or start the guest without it",
				vmm.ErrUnsavable, version, filepath.Base(path), kind))
		}
		return nil
	})
	return errors.Join(append(errs, err)...)
}

// blockedReasons is the first version whose query-migrate lists what blocks a migration
// (qapi/migration.json).
var blockedReasons = qmp.Version{Major: 6}

// silentDevices lists prefixes of device types whose state cannot be saved. Their drivers
// set "unmigratable" or add a migration blocker, which older versions do not report.
var silentDevices = []string{"nvme", "usb-mtp", "usb-uas", "vfio-", "ivshmem", "pvrdma"}

// losesState reports whether this version of QEMU silently omits the state of devices of
// this kind.
func losesState(version qmp.Version, kind string) bool {
	return version.Less(blockedReasons) && slices.ContainsFunc(silentDevices, func(d string) bool { return strings.HasPrefix(kind, d) })
}

// servedDisks lists prefixes of device types whose requests bypass QEMU.
var servedDisks = []string{"vhost-user-blk", "vhost-user-scsi", "vhost-scsi"}

// OwnsItsDisks returns an error if another process or the kernel serves a disk of the machine. Errors
// wrap vmm.ErrUnsavable.
func OwnsItsDisks(ctx context.Context, mon *monitor.Monitor) error {
	return eachPeripheral(ctx, mon, func(path, kind string) error {
		if !slices.ContainsFunc(servedDisks, func(d string) bool { return strings.HasPrefix(kind, d) }) {
			return nil
		}
		return fmt.Errorf("%w: disk %s (%s) is served outside QEMU, so its writes cannot be captured; attach its image, or an NBD export of it, as virtio-blk or scsi-hd",
			vmm.ErrUnsavable, filepath.Base(path), kind)
	})
}
