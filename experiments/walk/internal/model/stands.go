package model

import (
	"slices"
	"time"
)

// clockError is by how much QEMU's clock and that of an agent may disagree about a pause.
const clockError = 5 * time.Millisecond

// Leave is a time in which guests may stand.
type Leave struct {
	Span
	Cluster string // empty: all
	Apart   bool   // even while others of their cluster run
}

// judgeStands checks how long each guest has stood without leave, alone or beside guests that ran.
func judgeStands(t Turn) error {
	for _, c := range t.Copies {
		var running []Span
		for _, o := range t.Copies {
			if o.Cluster == c.Cluster && o.Guest != c.Guest {
				running = append(running, o.runs(t.Span)...)
			}
		}
		for _, stand := range without([]Span{c.Life.within(t.Span)}, c.runs(t.Span)) {
			idle := without([]Span{stand}, running)
			if d := longest(without([]Span{stand}, append(idle, t.leaves(c.Cluster, true)...))); d > t.MaxStand {
				return HalfPaused.Found("guest %s of %s has stood on %s for %s, while others of its cluster ran",
					c.Guest, c.Cluster, c.Node, d)
			}
			if d := longest(without([]Span{stand}, t.leaves(c.Cluster, false))); d > t.MaxStand {
				return LongPause.Found("guest %s of %s has stood on %s for %s without a reason", c.Guest, c.Cluster, c.Node, d)
			}
		}
	}
	return nil
}

// judgePauses checks that no guest has stood for longer than its checkpoint reports. Automatic checkpoints may have
// paused it during the command, too, so the shortest pause counts.
func judgePauses(t Turn) error {
	for _, k := range t.Taken {
		if !slices.Equal(without([]Span{k.Cut}, t.leaves(k.Cluster, false)), []Span{k.Cut}) {
			continue
		}
		for _, c := range t.Copies {
			var stood []time.Duration
			for i := 1; i < len(c.Runs); i++ {
				if s := (Span{c.Runs[i-1].To, c.Runs[i].From}); s.From.After(k.Cut.From) && s.To.Before(k.Cut.To) {
					stood = append(stood, s.To.Sub(s.From))
				}
			}
			said := k.Pauses[c.Guest]
			if c.Cluster == k.Cluster && said > 0 && stood != nil && slices.Min(stood) > said+clockError {
				return LongPause.Found("%s reports a pause of %s, but guest %s has stood for %s",
					k.ID, said, c.Guest, slices.Min(stood))
			}
		}
	}
	return nil
}

// leaves returns when the guests of a cluster may stand.
func (t Turn) leaves(cluster string, apart bool) (spans []Span) {
	for _, l := range t.Leaves {
		if (l.Cluster == "" || l.Cluster == cluster) && (l.Apart || !apart) {
			spans = append(spans, l.within(t.Span))
		}
	}
	return spans
}

// runs returns when the guest has run within a span.
func (c Copy) runs(s Span) (spans []Span) {
	for _, run := range c.Runs {
		spans = append(spans, run.within(c.Life.within(s)))
	}
	return spans
}

// within returns the part of a span, which may have no end, that lies in another. It may be empty.
func (s Span) within(outer Span) Span {
	if s.To.IsZero() || s.To.After(outer.To) {
		s.To = outer.To
	}
	return Span{later(s.From, outer.From), s.To}
}

func (s Span) isEmpty() bool { return !s.To.After(s.From) }

// without returns the parts of some spans that no hole covers.
func without(spans, holes []Span) []Span {
	for _, hole := range holes {
		if hole.isEmpty() {
			continue
		}
		var rest []Span
		for _, s := range spans {
			rest = append(rest, Span{s.From, hole.From}.within(s), Span{hole.To, s.To}.within(s))
		}
		spans = slices.DeleteFunc(rest, Span.isEmpty)
	}
	return spans
}

func longest(spans []Span) (d time.Duration) {
	for _, s := range spans {
		d = max(d, s.To.Sub(s.From))
	}
	return d.Round(time.Millisecond)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
