package schedule

import (
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

// RetainsAfterAny reports whether old checkpoints are deleted after each new one, or only after an automatic one. No
// release with the second meaning has transient checkpoints.
func RetainsAfterAny(plan spec.Schedule, c store.Cluster) bool {
	return c.RetainsAfterAny() || plan.Transient != spec.Never
}

// Replacing returns the retention of a cluster whose schedule changes from old to next. Rules that are only repeated,
// as by a script or a requeued job, keep their meaning.
func Replacing(old, next spec.Schedule, c store.Cluster) store.Retention {
	if old.Keep != next.Keep || c.RetainsAfterAny() {
		return store.AfterAny
	}
	return store.AfterAutomatic
}
