package capture

import (
	"context"
	"fmt"

	"fermata/imageio/extent"
)

// Begin protects all memory, and counts its present content as a cut that was kept. The caller has restored it from
// an image, on which the first checkpoint can then build.
//
// Preconditions: the Tracker is new, and nothing has written to the memory since it was restored, or does so now.
func (t *Tracker) Begin(ctx context.Context) error {
	t.cuts.Store(1)
	t.base = 1
	return t.protectRest(ctx)
}

// Touch makes the next cut take parts of a block, as if the guest had written to them.
//
// Concurrency: as for Arm.
func (t *Tracker) Touch(block string, parts extent.Set) error {
	for _, r := range t.regions {
		if r.name == block {
			r.touch(parts, t.cuts.Load()+1)
			return nil
		}
	}
	return fmt.Errorf("memory %s is not tracked", block)
}
