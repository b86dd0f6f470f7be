package disk

import (
	"cmp"
	"context"
	"slices"

	"fermata/imageio/extent"
	"fermata/vmm/nbd"
	"fermata/vmm/qcow2"
)

const (
	// trimBytes is how much one request releases at most. The length of a request has 32 bits.
	trimBytes = 1 << 30
	// maxTrims bounds the requests of one Release, and so its time.
	maxTrims = 1024
)

// Release implements vmm.DiskSnapshot. It discards parts of the view, which the filter then no longer
// copies. The scratch file ignores discards, because it would need space for their tables.
//
// QEMU before 9.1 aborts if the filter gets a discard that is not made of whole clusters
// (cbw_co_pdiscard_snapshot in block/copy-before-write.c). It also splits discards at boundaries that
// the disk's driver chooses, and only those of qcow2 are known to fit. So other disks release nothing.
func (s *Snapshot) Release(ctx context.Context, parts extent.Set) error {
	if s.driver != "qcow2" || s.backup != nil { // the filter of a job cannot be told
		return nil
	}
	for _, e := range trims(parts, s.size) {
		err := s.withClient(ctx, func(c *nbd.Client) error { return c.Trim(ctx, e.Off, uint32(e.Len)) })
		if err != nil {
			return err
		}
	}
	return nil
}

// trims returns the largest runs of whole clusters in some parts of a disk of size bytes. It leaves
// out the first cluster, which Intact reads.
func trims(parts extent.Set, size int64) (runs []extent.Extent) {
	const cluster = qcow2.ClusterBytes
	for part := range parts.All() {
		from := max(1, (part.Off+cluster-1)/cluster) * cluster
		to := min(part.End(), size) / cluster * cluster
		for ; from < to; from += trimBytes {
			runs = append(runs, extent.Extent{Off: from, Len: min(to-from, trimBytes)})
		}
	}
	slices.SortStableFunc(runs, func(a, b extent.Extent) int { return cmp.Compare(b.Len, a.Len) })
	return runs[:min(len(runs), maxTrims)]
}
