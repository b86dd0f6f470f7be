package wire

import (
	"errors"

	"fermata/nodeagent/fabric"
	"fermata/protocol/fault"
)

// Blame names the cause if work has failed because the data plane with this incarnation has died. A successor knows
// nothing of its clusters, cuts and gates, so its answers look like defects of the agent. Other errors pass unchanged.
func (w *Wire) Blame(incarnation string, err error) error {
	refused := errors.Is(err, fabric.ErrUnknownCluster) || errors.Is(err, fabric.ErrStale)
	if fault.ClassOf(err) != fault.Internal && !refused {
		return err
	}
	if errors.Is(err, fabric.ErrClosed) || incarnation != "" && incarnation != w.Plane.Incarnation() {
		return fault.Wrap(fault.Aborted, err, "the data plane has died meanwhile")
	}
	return err
}
