package disk

import (
	"fmt"
	"slices"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/qcow2"
)

// bitmapBits limits a bitmap to 2 MiB, and the list of its extents to 128 MiB if every other bit is
// set. It is exceeded for disks above 1 TiB, whose bitmaps have one bit for each cluster.
const bitmapBits = 1 << 24

// granularity returns how many bytes of a disk share one bit in its bitmaps: one page for disks of
// up to 64 GiB. A checkpoint reads that much for the smallest write.
func granularity(size int64) int64 {
	bytes := int64(pageBytes)
	for bytes < qcow2.ClusterBytes && size > bytes*bitmapBits {
		bytes *= 2
	}
	return bytes
}

// bitmap is QEMU's record of the writes to a node (BlockDirtyInfo in qapi/block-core.json).
type bitmap struct {
	Name      string `json:"name"`
	Recording bool   `json:"recording"`
}

// baseline is a snapshot since which changes are reported.
type baseline struct {
	id   string     // empty if there is none
	lost string     // why there is none any more; see DiskExtents.Lost
	size int64      // DiskExtents.Size of the snapshot
	own  extent.Set // its Own
	data extent.Set // its Own without its Zero
}

// verify returns b if the disk has recorded all changes since b, and otherwise a lost baseline.
func (b baseline) verify(disk blockInfo) baseline {
	bitmaps := disk.Inserted.Bitmaps
	i := slices.IndexFunc(bitmaps, func(m bitmap) bool { return m.Name == b.id+written })
	switch size := disk.Inserted.Image.Size; {
	case b.id == "":
		return b
	case i < 0:
		return baseline{lost: "QEMU no longer has the bitmap of the guest's writes"}
	case !bitmaps[i].Recording:
		return baseline{lost: "somebody has disabled the bitmap of the guest's writes"}
	case size != b.size:
		return baseline{lost: fmt.Sprintf("it was resized from %d to %d bytes", b.size, size)}
	default:
		return b
	}
}

// compare returns the extents of a later snapshot. dirty is what the guest has written since b.
func (b baseline) compare(size int64, own, zero, dirty extent.Set) vmm.DiskExtents {
	whole := extent.Extent{Len: size}
	e := vmm.DiskExtents{Size: size, Own: own.RoundOut(qcow2.ClusterBytes).Within(whole), Known: b.id != "", Lost: b.lost}
	data := e.Own.Subtract(zero).RoundOut(pageBytes)
	e.Zero = e.Own.Subtract(data)
	if e.Known {
		// No bitmap records what an image copies from its base into a new cluster, or what it loses
		// when it is truncated.
		e.Changed = dirty.RoundOut(pageBytes).Within(whole).Union(e.Own.Subtract(b.own)).Union(b.data.Subtract(data))
	}
	return e
}
