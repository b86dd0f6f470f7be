package disk

import (
	"context"
	"slices"
)

// QEMU refuses to resize a disk that it exports (nbd_export_create in nbd/server.c). So the sizes are
// fixed from the first Flush of a checkpoint until EndFlushes.

// Sizes returns the size of each disk in bytes, by its name.
func (d *Disks) Sizes(ctx context.Context) (map[string]int64, error) {
	if d.none() {
		return nil, nil
	}
	var blocks []blockInfo
	err := d.Monitor.Execute(ctx, "query-block", nil, &blocks)
	sizes := map[string]int64{}
	for _, b := range blocks {
		sizes[d.nameOf(b)] = b.Inserted.Image.Size
	}
	return sizes, err
}

// EndFlushes removes the exports through which Flush has reached the configured disks. It leaves
// them after a flush that has failed, because QEMU's main loop would wait for that flush.
func (d *Disks) EndFlushes(ctx context.Context) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	answered := len(d.clients) > 0
	d.disconnect()
	d.release()
	if !answered {
		return nil
	}
	return d.Unexport(ctx)
}

// FlushAside is like Flush, but may be called at any time. It leaves the exports only if a checkpoint
// uses them.
func (d *Disks) FlushAside(ctx context.Context) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	inUse := len(d.clients) > 0
	err := d.flush(ctx)
	if !inUse {
		d.disconnect()
	}
	if d.release(); err != nil {
		return err
	}
	return d.Unexport(ctx)
}

// Unexport removes the exports of the configured disks, unless Flush uses them.
func (d *Disks) Unexport(ctx context.Context) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	if len(d.clients) > 0 || len(d.Disks) == 0 {
		return nil
	}
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	ours := func(export string) bool {
		return slices.ContainsFunc(d.Disks, func(disk Disk) bool { return disk.export() == export })
	}
	if exports, err := d.exports(ctx); err != nil || !slices.ContainsFunc(exports, ours) {
		return err
	}
	return d.unexport(ctx, ours)
}
