package operation

import (
	"slices"

	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// getsStandardDevices reports whether the guests of c boot with the standard devices. New clusters do once all agents
// know them, so that any node can restore the guests. The stored specification does not say so, and earlier versions
// can read it.
func getsStandardDevices(c store.Cluster, nodes []*inventory.Node) bool {
	old := func(v *inventory.Node) bool { return !slices.Contains(v.Info.GetFeatures(), api.FeatureBoot) }
	isNew := c.StandardDevices || c.Job.ID != "" // a job brings its specification each time
	return isNew && !slices.ContainsFunc(nodes, old)
}
