package injector

import (
	"context"
	"time"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/wire"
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

// cushioned returns begin for a fault that keeps its guest from taking frames. That must not hold up the guest's
// senders, whose frames for others would wait, too.
func cushioned(begin func(context.Context, *strike) error) func(context.Context, *strike) error {
	return func(ctx context.Context, s *strike) error {
		if l := s.entry.ledger; len(s.Guest.NICs) > 0 {
			if err := l.in.Wire.Cushion(l.cluster.Name, l.epoch, s.cushionID(), s.Name, s.entry.left()); err != nil {
				return err
			}
		}
		return begin(ctx, s)
	}
}

func (s *strike) cushionID() string { return s.entry.id + "/" + s.Name }

// endCushion never keeps a guest from being repaired, because the data plane ends the rule by itself.
func endCushion(ctx context.Context, s *strike) error {
	l := s.entry.ledger
	state, err := l.in.readWire(ctx, l.cluster, s.cushionID(), true)
	if s.Details = append(s.Details, state.GetDetails()...); err != nil {
		s.entry.log.Warn("cannot end a fault in the data plane", "guest", s.Name, "error", err)
	}
	return nil
}

// deafenTaps does for cards with the transport kernel what qemu.Config.Deafness does for the others.
func (s *strike) deafenTaps() error {
	if len(wire.KernelCards(s.Guest.Spec)) == 0 {
		return nil
	}
	l := s.entry.ledger
	return l.in.Wire.Deafen(l.cluster.Name, l.epoch, s.cushionID(), s.Name, s.entry.left())
}

func endDeafness(ctx context.Context, s *strike) error {
	if len(wire.KernelCards(s.Guest.Spec)) == 0 {
		return nil
	}
	return endCushion(ctx, s)
}
