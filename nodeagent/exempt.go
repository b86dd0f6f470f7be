package nodeagent

import (
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/journal"
)

// exemptClusters lets the clusters that are older than allowed_paths keep their files, until the operator
// sets that key. The default alone would end their checkpoints and restarts.
func (a *Agent) exemptClusters(files *hostfile.Files, j *journal.Journal) {
	if !a.cfg.defaultPaths {
		return
	}
	clusters, err := j.Exempt()
	if err != nil {
		a.log.Error("cannot read which clusters may use files outside allowed_paths", "error", err)
	} else if len(clusters) > 0 {
		a.log.Warn("allowed_paths is not set, so clusters from before the upgrade may read any file; set it",
			"clusters", clusters)
	}
	files.Exempt(clusters)
}
