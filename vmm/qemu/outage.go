package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/internal/outage"
)

// Stamp is the metadata that the file of an image had when it was opened. A block device has no times.
type Stamp struct {
	Device     uint64 `json:"device"`
	Inode      uint64 `json:"inode"`
	Size       int64  `json:"size_bytes"`
	ModifiedNS int64  `json:"modified_unix_ns"`
	ChangedNS  int64  `json:"changed_unix_ns"`
}

// SharedImages returns the topmost image of d that is Shared, or nil. Those below it are Shared, too.
func (d Disk) SharedImages() *Image {
	for _, l := range d.layers() {
		if l.Shared != nil {
			return &l.Image
		}
	}
	return nil
}

// marks reports whether the errors of a disk's shared images can be told from its other errors; see package outage.
// A read-only disk has no others.
func (c Config) marks(d Disk) bool { return c.MarksOutages && !d.ReadOnly }

func (c Config) shared(d Disk, l layer, fd int) outage.Layer {
	return outage.Layer{FD: fd, Size: l.Shared.Size, Device: l.Device, Marked: c.marks(d)}
}

// waiting returns c with the error policies that stop the guest when a shared image fails. They do not affect the state
// of devices, and are no part of the Fingerprint. So they also apply to guests from checkpoints that lack them.
func (c Config) waiting() Config {
	c.Disks = slices.Clone(c.Disks)
	for i, d := range c.Disks {
		switch {
		case d.SharedImages() == nil:
		case d.ReadOnly:
			d.ReadError = OnErrorStop
		case c.marks(d) && d.ReadError != OnErrorStop:
			d.ReadError = OnErrorNoSpace // unlike -drive, a device accepts it for reads
		case !c.marks(d) && d.WriteError != OnErrorReport:
			d.ReadError, d.WriteError = OnErrorStop, OnErrorStop
		}
		c.Disks[i] = d
	}
	return c
}

// sharedLayers returns a disk's index, and its shared images with their paths, the topmost first.
func (c Config) sharedLayers(disk string) (index int, layers []outage.Layer, paths []string) {
	fd := c.firstLayerFD()
	for i, d := range c.Disks {
		for _, l := range d.layers() {
			if d.Name == disk && l.Shared != nil {
				index, layers, paths = i, append(layers, c.shared(d, l, fd)), append(paths, l.Path)
			}
			fd++
		}
	}
	return index, layers, paths
}

// blameImage adds to the error of a disk whether one of its shared images has caused it.
func (m *Machine) blameImage(e vmm.DiskError) vmm.DiskError {
	c, witness := m.state.Config, m.monitor.Witness()
	i, layers, paths := c.sharedLayers(e.Disk)
	switch {
	case len(layers) == 0:
	case c.Disks[i].ReadOnly:
		e.NoSpace, e.Image, e.Cause = false, paths[0], witness.Cause(blockNode(i))
	case !c.MarksOutages && !e.NoSpace:
		e.Image, e.Cause, e.Unsure = paths[0], witness.Cause(blockNode(i)), true
	case !c.MarksOutages || !e.NoSpace: // the error is the overlay's
	case !witness.SawStop():
		e.Image, e.Unsure = paths[0], true
	default:
		for j, l := range layers {
			if cause := witness.Cause(l.Switch()); cause != "" {
				e.NoSpace, e.Image, e.Cause = false, cmp.Or(e.Image, paths[j]), cmp.Or(e.Cause, cause)
			}
		}
	}
	return e
}

// ReplaceImages makes QEMU read the shared images of a disk from the files of chain, which the caller keeps. They must
// have the same content as before, and be locked as Disk.Shared says. Call ReleaseImages when the guest runs again.
//
// Preconditions: a disk error has stopped the guest, else ErrNotStopped.
func (m *Machine) ReplaceImages(ctx context.Context, disk string, chain *Image) error {
	return m.inTurn(ctx, "replace the images of disk "+disk+" of guest", func() error {
		if status, err := m.Status(ctx); err != nil || status != vmm.StatusIOError {
			return cmp.Or(err, vmm.ErrNotStopped)
		}
		client, err := m.monitor.Client(ctx)
		if err != nil {
			return err
		}
		_, layers, paths := m.state.Config.sharedLayers(disk)
		for i, l := range layers {
			if chain == nil {
				return fmt.Errorf("no file for %s", paths[i])
			}
			if err = l.Replace(ctx, client, chain.File); err != nil {
				break
			}
			chain = chain.Backing
		}
		return m.monitor.Explain(ctx, errors.Join(err, outage.Release(ctx, client)))
	})
}

// ReleaseImages closes the files that ReplaceImages has replaced. Older versions of QEMU do that only while the
// guest runs.
func (m *Machine) ReleaseImages(ctx context.Context) error {
	client, err := m.monitor.Client(ctx)
	if err != nil {
		return err
	}
	return m.monitor.Explain(ctx, outage.Release(ctx, client))
}

// PendingReads returns the paths of the files for whose content QEMU is waiting. A key stays the same as long as its
// read lasts. It does not need the monitor, which may be waiting as well.
func (m *Machine) PendingReads() map[string]string { return outage.PendingReads(m.PID()) }
