package injector

import (
	"context"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
)

// beginWire gives a fault to the data plane, which ends it at the deadline.
func (in *Injector) beginWire(
	ctx context.Context, _ *guest.Cluster, req *api.BeginFaultRequest, deadline time.Time,
) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return in.Wire.BeginFault(req, deadline)
}

// readWire returns the state of a rule, or nil if there is none. With end, it undoes and forgets the rule.
func (in *Injector) readWire(_ context.Context, c *guest.Cluster, id string, end bool) (*api.FaultState, error) {
	return in.Wire.ReadFault(c.Name, id, end)
}
