package member

import (
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
)

// tapDrops is a reading of the counters of frames that have found no room outside the switch.
type tapDrops struct {
	onBridges map[string]uint64 // by guest
	inKernel  map[string]uint64 // by guest; with the transport kernel
	plane     string            // the incarnation of the data plane that has given inKernel; empty: none has answered
}

func (s *session) readDrops() tapDrops {
	d := tapDrops{onBridges: map[string]uint64{}, inKernel: map[string]uint64{}}
	for _, g := range s.guests {
		d.onBridges[g.Spec.Name] = wire.DroppedOnBridges(g.Guest) + g.sluices.lost()
	}
	if !s.hasKernelCards() {
		return d
	}
	plane := s.node.Wire.Plane
	asked := plane.Incarnation()
	stats, err := plane.ClusterStats(s.cluster.Name)
	if err != nil || plane.Incarnation() != asked {
		s.node.Host.Log.Warn("cannot count dropped frames without the data plane", "cluster", s.cluster.Name, "error", err)
		return d
	}
	d.plane = asked
	for _, p := range stats.Ports {
		d.inKernel[p.Guest] += p.Dropped.Tap
	}
	return d
}

// since returns the drops of a guest between two readings. Unless they are whole, they lack the transport kernel.
func (d tapDrops) since(earlier tapDrops, guest string) (frames uint64, whole bool) {
	growth := func(from, to map[string]uint64) uint64 { return max(to[guest], from[guest]) - from[guest] }
	frames = growth(earlier.onBridges, d.onBridges)
	if d.plane == "" || d.plane != earlier.plane {
		return frames, false
	}
	return frames + growth(earlier.inKernel, d.inKernel), true
}

// countLostFrames reports the frames that were lost outside the switch. A stored image is worth more than that count.
func (s *session) countLostFrames(image *api.NodeImage) {
	image.FramesMissing = s.framesMissing
	now := s.readDrops()
	for _, g := range s.guests {
		frames, whole := now.since(s.drops, g.Spec.Name)
		if g.report.BypassDropped = frames; !whole && len(wire.KernelCards(g.Spec)) > 0 {
			g.report.BypassUncounted = true
		}
	}
}
