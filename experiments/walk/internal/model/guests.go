package model

import (
	"slices"

	"fermata/experiments/walk/internal/guest"
)

func (m *Model) learnStamps(t Turn) {
	add := func(g member, s Span, done bool, stamps ...guest.Stamp) {
		m.stamps[g] = append(m.stamps[g], write{Span: t.closed(g, s), stamps: stamps, done: done})
	}
	for _, p := range t.Probes {
		if p.Stamp != 0 {
			add(member{p.Cluster, p.Guest}, p.Span, p.Answer != nil, p.Stamp)
		}
	}
	for _, b := range t.Boots {
		add(member{b.Cluster, b.Guest}, b.Span, b.Done, 0)
	}
	// A restore may use a checkpoint of what an earlier one has restored.
	byTime := func(a, b Restore) int { return a.From.Compare(b.From) }
	for _, r := range slices.SortedFunc(slices.Values(t.Restores), byTime) {
		if r.Final {
			continue
		}
		for _, name := range m.guests {
			var stamps []guest.Stamp
			for _, c := range m.sources(t, r) {
				stamps = append(stamps, m.stamps[member{c.Cluster, name}].during(c.Cut)...)
			}
			add(member{r.Cluster, name}, r.Span, r.Done, stamps...)
		}
	}
	if !t.Lossy {
		return
	}
	for _, r := range m.stamps {
		for _, stamp := range r.during(t.Span) {
			m.lossy[stamp] = m.lossy[stamp] || !t.endsWith(stamp)
		}
	}
}

// Stamps returns those that a guest can have in a checkpoint.
func (m *Model) Stamps(checkpoint, name string) []guest.Stamp {
	c := m.known[checkpoint]
	return m.stamps[member{c.Cluster, name}].during(c.Cut)
}

// endsWith reports whether a stamp is the last of a turn. All faults have ended before it is given.
func (t Turn) endsWith(stamp guest.Stamp) bool {
	for _, p := range slices.Backward(t.Probes) {
		if p.Stamp != 0 {
			return p.Stamp == stamp
		}
	}
	return false
}

// closed gives a span that has no end one: just before the guest gets the last stamp of the turn.
func (t Turn) closed(g member, s Span) Span {
	if !s.To.IsZero() {
		return s
	}
	for _, p := range slices.Backward(t.Probes) {
		if (member{p.Cluster, p.Guest}) == g && p.Stamp != 0 && p.From.After(s.From) {
			return Span{s.From, p.From.Add(-1)}
		}
	}
	return Span{s.From, t.To}
}

// sources returns the checkpoints that a restore can have used.
func (m *Model) sources(t Turn, r Restore) []Checkpoint {
	if c, ok := m.known[r.Source]; ok {
		return []Checkpoint{c}
	}
	unseen := Checkpoint{Cluster: r.Cluster, Cut: t.Span}
	if slices.Contains(m.previous.Ticking, r.Cluster) { // it may have been in progress at the last rest
		unseen.Cut.From = m.previous.From
	}
	if r.Source != "" {
		return []Checkpoint{unseen}
	}
	return append(m.Checkpoints(r.Cluster), unseen)
}

func (m *Model) judgeGuests(t Turn) error {
	for _, p := range t.Probes {
		a := p.Answer
		if a == nil {
			continue
		}
		want := m.stamps[member{p.Cluster, p.Guest}].during(p.Span)
		switch right := slices.Contains(want, a.Stamp); {
		case a.Wrong != "":
			return WrongData.Found("guest %s of %s has a wrong %s, number %d", p.Guest, p.Cluster, a.Wrong, a.Where)
		case !right && a.Stamp == 0:
			return Rebooted.Found("guest %s of %s has booted, but should have a stamp of %v", p.Guest, p.Cluster, want)
		case !right:
			return WrongInstant.Found("guest %s of %s has the stamp %d, want one of %v", p.Guest, p.Cluster, a.Stamp, want)
		}
	}
	for _, p := range t.Probes { // afterwards, because a wrong guest also breaks the chain of its neighbour
		if a := p.Answer; a != nil && !m.lossy[a.Gap[0]] && !m.lossy[a.Gap[1]] {
			return WrongFrames.Found("the chain of frames to guest %s of %s broke at stamp %d", p.Guest, p.Cluster, a.Gap[1])
		}
	}
	return nil
}
