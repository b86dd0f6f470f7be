package tier

import (
	"slices"
	"time"
)

// Drop says that a checkpoint was given up although no newer one has its work. It is stored in the same transaction,
// so that a leader which dies cannot take the news with it.
type Drop struct {
	Epoch uint64 `json:"epoch"`
	Why   string `json:"why"`
}

// Loss is what stays known of a dropped checkpoint after its announcement.
type Loss struct {
	Epoch uint64    `json:"epoch"`
	Begun time.Time `json:"begun"`
}

// drop is the only way in which a checkpoint leaves the ledger without being superseded.
func (l Ledger) drop(why string, gone func(Checkpoint) bool) Ledger {
	for _, c := range l.All() {
		if gone(c) {
			l = l.EndDrain(c.Epoch)
			l.Dropped = append(slices.Clip(l.Dropped), Drop{c.Epoch, why})
			if c.Epoch > l.Lost.Epoch {
				l.Lost = Loss{c.Epoch, c.Begun}
			}
		}
	}
	return l.without(gone)
}

// Abandoned ends the failing drain of a checkpoint that has been superseded. One with a label was meant to stay.
func (l Ledger) Abandoned(epoch uint64) Ledger {
	return l.drop("its drain has failed", func(c Checkpoint) bool { return c.Epoch == epoch && c.Label != "" }).
		EndDrain(epoch)
}

// Emptied gives up the checkpoints that a cluster still has when it leaves the tiers. last is its newest epoch.
func (l Ledger) Emptied(last uint64, why string) Ledger {
	l = l.drop(why, func(Checkpoint) bool { return true })
	return Ledger{Closed: max(l.Closed, last), Dropped: l.Dropped, Lost: l.Lost}
}

// Announced forgets drops that are in the history.
func (l Ledger) Announced(told []Drop) Ledger {
	l.Dropped = slices.DeleteFunc(slices.Clone(l.Dropped), func(d Drop) bool { return slices.Contains(told, d) })
	return l
}
