package disk

import (
	"context"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// blockInfo is one disk in the answer to query-block (BlockInfo in qapi/block-core.json).
type blockInfo struct {
	Device   string `json:"device"`
	QDev     string `json:"qdev"`      // the device's path or id
	IOStatus string `json:"io-status"` // ok, failed or nospace; empty if errors do not stop the guest

	Inserted insertedInfo `json:"inserted"`

	floor string // set by lookThrough if Inserted describes the node below a rack
}

// insertedInfo describes a node (BlockDeviceInfo in qapi/block-core.json).
type insertedInfo struct {
	Node     string   `json:"node-name"`
	Driver   string   `json:"drv"`
	ReadOnly bool     `json:"ro"`
	Bases    int      `json:"backing_file_depth"`
	Bitmaps  []bitmap `json:"dirty-bitmaps"`
	Group    string   `json:"group"` // of the device's limits
	Cache    struct {
		Writeback bool `json:"writeback"`
	} `json:"cache"`
	Image struct {
		Size      int64      `json:"virtual-size"`
		Snapshots []struct{} `json:"snapshots"` // internal ones
	} `json:"image"`
}

// Errors returns the disks whose errors have stopped the guest; see vmm.DiskWatcher.
func (d *Disks) Errors(ctx context.Context) ([]vmm.DiskError, error) {
	var s qmp.RunState
	var blocks []blockInfo
	err := d.Monitor.Batch(ctx, &qmp.Call{Name: "query-status", Result: &s}, &qmp.Call{Name: "query-block", Result: &blocks})
	if err != nil {
		return nil, err
	}
	if monitor.StatusOf(s) != vmm.StatusIOError {
		return nil, nil
	}
	var all []vmm.DiskError
	for _, b := range blocks {
		if b.IOStatus == "nospace" || b.IOStatus == "failed" {
			all = append(all, vmm.DiskError{Disk: d.nameOf(b), NoSpace: b.IOStatus == "nospace"})
		}
	}
	return all, nil
}

// nameOf returns the disk's name in the configuration, or else the monitor's name for it. The
// monitor lists a virtio-blk disk by the path of its inner device, which is
// /machine/peripheral/disk-NAME/virtio-backend.
func (d *Disks) nameOf(b blockInfo) string {
	path := strings.Split(b.QDev, "/")
	for _, disk := range d.Disks {
		if slices.Contains(path, DeviceID(disk.Name)) {
			return disk.Name
		}
	}
	for _, disk := range d.onLoan() {
		if disk.Device == b.QDev {
			return disk.Name
		}
	}
	if b.Device != "" {
		return b.Device
	}
	return b.QDev
}
