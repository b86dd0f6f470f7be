package observe

import (
	"strings"
	"syscall"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/api"
)

// refusalLasts is how long the repository counts as full after a quota has refused a checkpoint, unless another one
// reaches it.
const refusalLasts = 24 * time.Hour

// ended notes whether a quota has refused an operation that writes to the repository. That is the only sign of quotas
// that a file system does not reveal, or that apply only to the nodes.
func (r *repository) ended(op *api.Operation, result history.Result, err error) {
	taken := result.Report.GetCheckpoint()
	r.update(func() {
		switch {
		case op.GetKind() != history.Checkpoint && op.GetKind() != history.DrainCheckpoint:
		case err != nil && strings.Contains(err.Error(), syscall.EDQUOT.Error()): // only the text arrives from a node
			r.refused = time.Now()
		case err == nil && taken != nil && taken.GetLevel() != api.LevelTransient:
			r.refused = time.Time{}
		}
	})
}
