package api

import (
	"errors"
	"fmt"
	"path/filepath"
)

// Values of DiskSpec.Bus.
const (
	BusBlock = "virtio-blk"
	BusSCSI  = "virtio-scsi"
)

// Check returns an error if the fields of d do not describe a disk.
func (d *DiskSpec) Check() error {
	switch empty := d.GetPath() == "" && d.GetImage() == ""; {
	case d.GetPath() != "" && d.GetImage() != "":
		return errors.New("it has both a path and an image")
	case d.GetPath() != "" && !filepath.IsAbs(d.GetPath()):
		return fmt.Errorf("path %q is not absolute", d.GetPath())
	case empty && d.GetSizeBytes() == 0:
		return errors.New("it has neither a base image nor a size")
	case d.GetReadOnly() && d.GetSizeBytes() != 0:
		return errors.New("a read-only disk cannot have its own size")
	case d.GetBus() != "" && d.GetBus() != BusBlock && d.GetBus() != BusSCSI:
		return fmt.Errorf("bus %q: want %s or %s", d.GetBus(), BusBlock, BusSCSI)
	case d.GetCdrom() && (!d.GetReadOnly() || d.GetBus() != BusSCSI):
		return fmt.Errorf("a CD-ROM must be read-only and on bus %s", BusSCSI)
	default:
		return nil
	}
}
