package trials

import (
	"slices"
	"strings"
	"time"

	"fermata/protocol/fault"
)

// tellTheTruth checks what commands say while there is a transient checkpoint.
func (r *rig) tellTheTruth() {
	older := r.direct()
	taken := time.Now()
	r.rollBackTo(r.direct())
	r.direct()
	id := r.transient()
	r.refused(fault.NotFound, []string{id, "checkpoints drain"}, "branch", id, "--as", "copy")
	r.refused(fault.NotFound, []string{"@9999"}, "checkpoints", "delete", r.cluster+"@9999")

	var report struct {
		leveledRestart
		Warnings []string `json:"warnings"`
	}
	least := time.Since(taken)
	r.must(&report, "rollback", r.cluster, "--from", older, "--dry-run", "-o", "json")
	if !slices.ContainsFunc(report.Warnings, func(w string) bool { return strings.Contains(w, id) }) {
		r.Errorf("%+v does not say that %s is given up", report, id)
	}
	if report.LostWorkMS < uint64(least.Milliseconds()) {
		r.Errorf("%+v leaves out the work before the last rollback, want at least %s", report, least)
	}
}
