package model

import (
	"slices"
	"time"

	"fermata/experiments/walk/internal/guest"
)

// register is the history of one guest's stamp. Probes, boots and restores write it; probes and checkpoints read it.
type register []write

// write sets the stamp to one of several, at some moment of a span.
type write struct {
	Span
	stamps []guest.Stamp
	done   bool // otherwise, it may have had no effect
}

// during returns the stamps that the guest can have had in a span: those of each write that began before its end,
// unless another lies wholly between the two.
func (r register) during(s Span) (stamps []guest.Stamp) {
	var overwritten time.Time
	for _, w := range r {
		if w.done && w.To.Before(s.From) && w.From.After(overwritten) {
			overwritten = w.From
		}
	}
	for _, w := range r {
		if w.From.Before(s.To) && !w.To.Before(overwritten) {
			stamps = append(stamps, w.stamps...)
		}
	}
	slices.Sort(stamps)
	return slices.Compact(stamps)
}
