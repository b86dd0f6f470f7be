package member

import (
	"context"
	"fmt"
	"slices"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/wire"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// beginCut starts the cut in the data plane. When the markers of all other members have arrived, it
// calls marker for each member. It calls broken if they cannot arrive any more.
func (s *session) beginCut(others []string, marker func(node string), broken func(error)) error {
	if s.flushes = s.hasKernelCards(); s.flushes && s.options.Cut != round.CutBarrier {
		return fault.New(fault.Invalid, "a network with the transport kernel needs a barrier cut")
	}
	if err := s.setFinishedAside(); err != nil {
		return err
	}
	if err := s.node.Wire.Plane.BeginCut(s.cluster.Name, s.epoch, others, s.options.CutBudget()); err != nil {
		return s.planeFault(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	waited := make(chan struct{})
	s.endCut = func() {
		cancel()
		<-waited
		s.node.Wire.Plane.EndCut(s.cluster.Name, s.epoch)
	}
	go func() {
		defer close(waited)
		err := s.node.Wire.Plane.WaitMarkers(ctx, s.cluster.Name, s.epoch)
		switch {
		case ctx.Err() != nil: // endCut was called
		case err != nil:
			broken(s.planeFault(err))
		default:
			for _, node := range others {
				marker(node)
			}
		}
	}()
	return nil
}

// planeFault classifies an error of the data plane.
func (s *session) planeFault(err error) error { return s.node.Wire.Blame(s.plane, wire.Fault(err)) }

// sendMarkers sends the markers of a barrier cut, whose guests are not saved yet.
func (s stoppedSession) sendMarkers(ctx context.Context) (markedSession, error) {
	return markedSession(s), s.mark(ctx)
}

// sendMarkers sends the markers of a coloured cut, whose guests are saved already.
func (s cutSession) sendMarkers(ctx context.Context) (savedSession, error) {
	return savedSession(s), s.mark(ctx)
}

// mark sends the other members a marker, which means that no frame from before the cut follows.
func (s *session) mark(ctx context.Context) error {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeMark); err != nil {
		return err
	}
	if err := s.node.Wire.Plane.SendMarkers(ctx, s.cluster.Name, s.epoch); err != nil {
		return s.planeFault(err)
	}
	return failpoint.Inject(ctx, failpoint.AgentAfterMark)
}

// recordChannels records the frames that were sent before the cut but not received before it. In a
// barrier cut, this is the last step before the guests are resumed.
func (s savedSession) recordChannels(ctx context.Context) (next recordedSession, err error) {
	if err := failpoint.Inject(ctx, failpoint.AgentAfterCloseChannels); err != nil {
		return next, err
	}
	if s.flushes {
		if s.framesMissing, err = s.node.Wire.Plane.AwaitFlush(ctx, s.cluster.Name, s.epoch); err != nil {
			return next, s.planeFault(err)
		}
	}
	for _, g := range s.guests {
		if g.phase != stopped {
			continue
		}
		if err := s.stood(g); err != nil {
			return next, fmt.Errorf("guest %s: %w", g.Spec.Name, err)
		}
	}
	state, err := s.node.Wire.Plane.ChannelState(ctx, s.cluster.Name, s.epoch)
	if err != nil {
		return next, s.planeFault(err)
	}
	for _, g := range s.guests {
		for _, n := range g.NICs {
			frames := state[fabric.PortKey{Guest: g.Spec.Name, NIC: n.Name}]
			if s.options.DiscardChannels {
				g.report.FramesDiscarded += uint64(len(frames))
				continue
			}
			if len(frames) == 0 {
				continue
			}
			g.frames = append(g.frames, recordedFrames{nic: n.Name, frames: frames})
			g.report.FramesRecorded += uint64(len(frames))
		}
	}
	return recordedSession(s), failpoint.Inject(ctx, failpoint.AgentAfterRecordChannels)
}

// hasKernelCards also counts guests that have powered off, because the data plane may still have their networks.
func (s *session) hasKernelCards() bool {
	return slices.ContainsFunc(s.cluster.All(), func(g *guest.Guest) bool { return len(wire.KernelCards(g.Spec)) > 0 })
}
