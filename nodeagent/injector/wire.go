package injector

import (
	"context"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// beginWire refuses the fault, because the data plane has no rules.
func (in *Injector) beginWire(_ context.Context, _ *guest.Cluster, req *api.BeginFaultRequest, _ time.Time) error {
	return fault.New(fault.Invalid, "node %s cannot inject %s", in.Host.Node, req.GetFault().GetKind())
}

// readWire returns the state of a rule, or nil if there is none.
func (in *Injector) readWire(context.Context, *guest.Cluster, string, bool) (*api.FaultState, error) {
	return nil, nil
}
