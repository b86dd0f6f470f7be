package disk

import "fmt"

// Drive is the kind of device through which a guest uses a disk.
type Drive string

const (
	VirtioBlock Drive = ""
	SCSIDisk    Drive = "scsi-hd"
	SCSICDROM   Drive = "scsi-cd"
)

// Beginnings of the ids of devices. The name of the disk follows.
const (
	drivePrefix      = "disk-"
	controllerPrefix = "scsi-"
)

// DeviceID returns the device id that a disk has on QEMU's command line.
func DeviceID(disk string) string { return drivePrefix + disk }

// Fits reports whether d is a known drive that can hold such a disk.
func (d Drive) Fits(readOnly bool) bool {
	return d == VirtioBlock || d == SCSIDisk || d == SCSICDROM && readOnly
}

// Devices returns the values of -device for a disk. slot are the properties that select a PCI slot,
// and more are further properties of the drive. Checkpoints contain the result and restarts compare
// it, so it must never change.
//
// Each SCSI drive has its own controller. So a disk takes one slot on either bus, and a queue that
// does not answer belongs to one disk.
func (d Drive) Devices(disk, node, slot, more string) []string {
	if d == VirtioBlock {
		return []string{fmt.Sprintf("virtio-blk-pci,id=%s,drive=%s,%s,%s", DeviceID(disk), node, slot, more)}
	}
	controller := controllerPrefix + disk
	return []string{
		fmt.Sprintf("virtio-scsi-pci,id=%s,%s", controller, slot),
		fmt.Sprintf("%s,id=%s,drive=%s,bus=%s.0,device_id=%s,%s", d, DeviceID(disk), node, controller, disk, more),
	}
}
