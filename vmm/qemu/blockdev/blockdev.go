// Package blockdev finds the disks of a machine that somebody else has started: where the guest sees
// them, and which images hold them. It refuses disks that a checkpoint cannot contain.
package blockdev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// Disk is a disk of an adopted machine. Checkpoints contain it as JSON.
type Disk struct {
	// Name is the id of its -drive, or else the id of its device, or else the name of its node.
	Name string `json:"name"`
	// Address says where the guest sees the disk, as a path through buses.
	Address  string  `json:"address"`
	Size     int64   `json:"size_bytes"`
	ReadOnly bool    `json:"read_only,omitempty"`
	Images   []Image `json:"images"` // the topmost first

	Device string `json:"-"` // the device, as query-block names it
	Node   string `json:"-"` // the node that the device uses
}

// Top returns the image that receives the guest's writes.
func (d Disk) Top() Image {
	if len(d.Images) == 0 {
		return Image{}
	}
	return d.Images[0]
}

// Writable returns the disks that the guest can write to.
func Writable(disks []Disk) []Disk {
	return slices.DeleteFunc(slices.Clone(disks), func(d Disk) bool { return d.ReadOnly })
}

// backend is one entry in the answer to query-block (BlockInfo in qapi/block-core.json).
type backend struct {
	Drive    string `json:"device"`
	Device   string `json:"qdev"` // path or id; empty if the guest does not see it
	Inserted *struct {
		Node     string    `json:"node-name"`
		ReadOnly bool      `json:"ro"`
		Image    imageInfo `json:"image"`
	} `json:"inserted"`
}

// List returns the machine's disks, sorted by name. If a checkpoint cannot contain one of them, the
// error wraps vmm.ErrUnsavable and gives the reason and a remedy.
//
// Flash memory is not a disk. It is a memory block, from which QEMU rewrites the file when the guest
// continues (pflash_post_load in hw/block/pflash_cfi01.c).
func List(ctx context.Context, mon *monitor.Monitor) (disks []Disk, err error) {
	var backends []backend
	if err := mon.Execute(ctx, "query-block", nil, &backends); err != nil {
		return nil, err
	}
	version, err := mon.Version(ctx)
	if err != nil {
		return nil, err
	}
	errs := []error{hardware.OwnsItsDisks(ctx, mon)}
	for _, b := range backends {
		if b.Device == "" || b.Inserted == nil {
			continue
		}
		dev, err := inspect(ctx, mon, b.Device)
		if err != nil {
			return nil, fmt.Errorf("inspect device %s: %w", b.Device, err)
		}
		if strings.HasPrefix(dev.kind, "cfi.pflash") {
			continue
		}
		d := Disk{
			Name: cmp.Or(b.Drive, dev.id, b.Inserted.Node), Address: dev.address, Size: b.Inserted.Image.Size,
			ReadOnly: b.Inserted.ReadOnly, Device: b.Device, Node: b.Inserted.Node,
		}
		if d.Images, err = b.Inserted.Image.chainWithin(ctx, mon.PID()); err != nil {
			return nil, err
		}
		if reason := obstacle(d, dev, version, disks); reason != "" {
			errs = append(errs, fmt.Errorf("%w: disk %s %s", vmm.ErrUnsavable, d.Name, reason))
		}
		disks = append(disks, d)
	}
	slices.SortStableFunc(disks, func(a, b Disk) int { return cmp.Compare(a.Name, b.Name) })
	return disks, errors.Join(errs...)
}

// capturable lists the types of devices that send all their writes through QEMU's block layer, and
// that are known to work when their node is exchanged.
var capturable = []string{"virtio-blk-device", "scsi-hd", "ide-hd"}

// safeIOThreads is the oldest version that is known to add a filter to a disk with an iothread while the guest
// writes. QEMU 7.2 aborts, which cannot be tried out on a running guest.
var safeIOThreads = qmp.Version{Major: 10}

// obstacle returns why a checkpoint cannot contain d, worded to follow its name, or "".
func obstacle(d Disk, dev device, version qmp.Version, others []Disk) string {
	switch {
	case d.ReadOnly:
		return ""
	case version.Less(qmp.Version{Major: 7, Minor: 1}):
		return fmt.Sprintf("is writable, which needs QEMU 7.1 or newer, not %s; upgrade QEMU, or make the disk read-only", version)
	case !slices.Contains(capturable, dev.kind):
		return fmt.Sprintf("is a device of type %s, whose writes cannot be captured; attach it as virtio-blk, scsi-hd or ide-hd, or make it read-only", dev.kind)
	case dev.shared:
		return "is shared with other guests (share-rw=on), so it cannot go back to a checkpoint with this one; " +
			"make it read-only, or give each guest its own disk without share-rw (in libvirt: <shareable/>)"
	case dev.threaded && version.Less(safeIOThreads):
		return fmt.Sprintf("is served by an iothread, with which a checkpoint could crash QEMU %s; use QEMU %s or newer, "+
			"or start the guest without the iothread option of the disk or its controller", version, safeIOThreads)
	case strings.Contains(d.Name, "/") || slices.ContainsFunc(Writable(others), func(o Disk) bool { return o.Name == d.Name }):
		return "has no name of its own; give its drive or its device a unique id"
	default:
		return ""
	}
}

// Compatible returns an error for each disk that a guest would miss, or find changed, if it were saved
// with the disks was and restored with the disks is. It does not compare their content. A read-only
// disk may be added, because checkpoints of earlier versions do not list those.
func Compatible(was, is []Disk) error {
	var errs []error
	for _, w := range was {
		switch d, found := At(is, w.Address); {
		case !found:
			errs = append(errs, fmt.Errorf("disk %s is missing at %s", w.Name, w.Address))
		case d.ReadOnly != w.ReadOnly:
			errs = append(errs, fmt.Errorf("disk %s: saved with read-only=%t, here %t", w.Name, w.ReadOnly, d.ReadOnly))
		case d.ReadOnly && d.Size != w.Size: // the size of a writable disk is compared with its content
			errs = append(errs, fmt.Errorf("disk %s: saved with %d bytes, here %d", w.Name, w.Size, d.Size))
		}
	}
	for _, d := range Writable(is) {
		if _, found := At(was, d.Address); !found {
			errs = append(errs, fmt.Errorf("disk %s at %s is not in the checkpoint", d.Name, d.Address))
		}
	}
	return errors.Join(errs...)
}

// At returns the disk at an address.
func At(disks []Disk, address string) (d Disk, found bool) {
	i := slices.IndexFunc(disks, func(d Disk) bool { return d.Address == address })
	if i < 0 {
		return Disk{}, false
	}
	return disks[i], true
}
