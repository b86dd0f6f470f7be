package attempt

import (
	"slices"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var errSkipped = fault.New(fault.NoSpace,
	"the consoles lack output: the guests were restarted several times while the job could not look at them")

// sightings notices an incarnation that has begun and ended between two looks. Its output is missing if the guests
// have gone on from one of its checkpoints. Otherwise they print it again.
type sightings struct {
	epoch   uint64 // the newest at the previous look
	running uint64 // number of the last incarnation whose guests were seen; 0: none
}

// note takes the next look, and reports whether output is missing.
func (s *sightings) note(c *api.Cluster) (missing bool) {
	missing = s.running != 0 && c.GetIncarnations() > s.running+1 && c.GetOriginEpoch() > s.epoch
	s.epoch = max(s.epoch, c.GetEpoch())
	if slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool { return g.GetEpoch() != 0 }) {
		s.running = c.GetIncarnations()
	}
	return missing
}

// noteSkipped notes a gap if a look shows one.
func (w *watcher) noteSkipped(c *api.Cluster) {
	if w.sightings.note(c) && w.Work == nil {
		w.miss(errSkipped)
	}
}
