package member

import (
	"maps"
	"slices"
)

// dropIncompleteBaselines empties the baselines that need a pack which has been found damaged, or was swept or
// compacted. Their volumes are then captured in full. That must be decided before the cut.
func (w *worker) dropIncompleteBaselines() {
	all := slices.Collect(maps.Values(w.bases))
	for _, t := range w.tracked {
		all = append(all, &t.base)
	}
	for _, b := range all {
		for _, image := range b.images {
			if !image.Complete() {
				*b = baseline{incomplete: true}
				break
			}
		}
	}
}
