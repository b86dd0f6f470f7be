package qcow2

import (
	"context"
	"fmt"

	"fermata/imageio/extent"
)

// CheckWhole returns ErrDamaged if the tables of the image are invalid, or refer to data beyond size,
// the length of its file. QEMU reads such data as zeros. CheckWhole reads the tables, but not the data.
func (r *Reader) CheckWhole(ctx context.Context, size int64) error {
	return r.walk(extent.Extent{Len: r.size}, func(p piece) error {
		var end int64
		switch p.origin {
		case fromFile:
			end = int64(p.entry&offsetMask) + p.Off%r.cluster + p.Len
		case fromCompressed:
			at, length := r.compressedAt(p.entry)
			// Only its decoder knows where in the last sector the data ends.
			if end = at + length; end > size && at < size && r.readCompressed(nil, p) == nil {
				end = size
			}
		}
		if end > size {
			return fmt.Errorf("%w: it refers to offset %d, beyond the end of its file, so it is truncated", ErrDamaged, end)
		}
		return ctx.Err()
	})
}
