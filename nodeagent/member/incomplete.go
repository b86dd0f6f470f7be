package member

// dropIncompleteBaselines empties the baselines that need a pack which has been found damaged, or was swept or
// compacted. Their volumes are then captured in full. That must be decided before the cut.
func (w *worker) dropIncompleteBaselines() {
	for _, b := range w.baselines() {
		for _, image := range b.images {
			if !image.Complete() {
				*b.baseline = baseline{incomplete: true}
				break
			}
		}
	}
}
