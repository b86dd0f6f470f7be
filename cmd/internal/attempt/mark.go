package attempt

import (
	"maps"
	"math"
)

// Position is a place in the console of a guest.
type Position struct {
	Epoch  uint64 `json:"epoch"` // in which the incarnation began
	Offset uint64 `json:"offset_bytes"`
}

// Mark says how far the console of a guest has been copied. It has an offset for each incarnation, because a rollback
// may leave lines behind to which another one returns.
type Mark struct {
	Position // of the end of the last line
	// Others has that offset for the other incarnations, by epoch. Copies of the mark share it, so it never changes.
	Others map[uint64]uint64 `json:"others,omitempty"`
	From   uint64            `json:"from_epoch,omitempty"` // earlier incarnations count as copied

	Whole bool `json:"whole,omitempty"` // there was no more, and the guest has not been seen to run since
	Left  Rest `json:"left,omitzero"`
}

// Rest is what is known to remain of the console of an incarnation. It matters only if an agent before 0.4.0 saves or
// restores the guest, so that the checkpoint does not deliver it.
type Rest struct {
	Epoch     uint64 `json:"epoch"`
	Begun     string `json:"begun,omitempty"`      // the last line, which has no end yet
	CutStatus bool   `json:"cut_status,omitempty"` // that may be the line with the status
	Unread    bool   `json:"unread,omitempty"`     // there may be more
}

// copied returns the end of the last line of an incarnation that has been copied.
func (m Mark) copied(epoch uint64) uint64 {
	switch {
	case epoch < m.From:
		return math.MaxUint64
	case epoch == m.Epoch:
		return m.Offset
	}
	return m.Others[epoch]
}

// moveTo notes that a line has been copied.
func (m *Mark) moveTo(end Position) {
	if end.Epoch != m.Epoch && m.Offset > 0 {
		others := map[uint64]uint64{m.Epoch: m.Offset}
		maps.Copy(others, m.Others)
		delete(others, end.Epoch)
		m.Others = others
	}
	m.Position = end
}

// latest returns the highest epoch that the mark knows.
func (m Mark) latest() uint64 {
	latest := max(m.Epoch, m.From)
	for epoch := range m.Others {
		latest = max(latest, epoch)
	}
	return latest
}
