package hostfile

import (
	"context"

	"fermata/vmm/diskfile"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/firmware"
)

// Boots returns which firmwares find a boot loader in an open chain of images. cd says that it is in a CD-ROM drive.
func (f *Files) Boots(ctx context.Context, chain *qemu.Image, cd bool) (firmware.Boots, error) {
	var layers []diskfile.Layer
	for image := chain; image != nil; image = image.Backing {
		layers = append(layers, diskfile.Layer{File: image.File, Format: diskfile.Format(image.Format)})
	}
	return call(ctx, f, "read", chain.Path, func() (firmware.Boots, error) {
		disk, err := diskfile.Of(layers)
		if err != nil {
			return firmware.Boots{}, err
		}
		return firmware.Examine(disk, cd)
	}, nil)
}
