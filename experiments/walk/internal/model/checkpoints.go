package model

import (
	"regexp"
	"slices"
	"strings"
)

// keptTransient is how many transient checkpoints docs/tiers.md promises to keep.
const keptTransient = 3

var checkpointID = regexp.MustCompile(`[a-z0-9-]+@[0-9]+`)

// Checkpoints returns those that a cluster had after the last turn, the oldest first.
func (m *Model) Checkpoints(cluster string) []Checkpoint {
	return slices.DeleteFunc(slices.Clone(m.listed), func(c Checkpoint) bool { return c.Cluster != cluster })
}

// Doubtful reports whether the walk itself may have taken both copies of a part of a checkpoint, or etcd's record of
// it. The tiers of the nodes in away count as lost.
func (m *Model) Doubtful(c Checkpoint, away ...string) bool {
	lost := slices.Clone(away)
	for node, when := range m.wiped {
		if when.After(c.Cut.From) {
			lost = append(lost, node)
		}
	}
	slices.Sort(lost)
	return c.Transient && (len(slices.Compact(lost)) > 1 || m.etcdLost.After(c.Cut.From))
}

func (m *Model) learnCheckpoints(t Turn) {
	for _, c := range t.Listed {
		// An ID keeps its instant, unless the record of its epoch was lost with a transient checkpoint.
		if old, ok := m.known[c.ID]; ok && (!old.Transient || has(m.listed, c.ID) && !m.Doubtful(old)) {
			c.Cut = old.Cut
		}
		m.known[c.ID] = c
	}
	for _, c := range t.Taken {
		for _, p := range t.Probes { // a final one has all that its guests have ever answered
			if c.Final && p.Cluster == c.Cluster && p.Answer != nil && p.To.After(c.Cut.From) && p.To.Before(c.Cut.To) {
				c.Cut.From = p.To.Add(1)
			}
		}
		m.known[c.ID] = c
	}
	for _, node := range t.Wiped {
		m.wiped[node] = t.To
	}
	if !t.EtcdLost.IsZero() {
		m.etcdLost = t.EtcdLost
	}
}

func has(all []Checkpoint, id string) bool {
	return slices.ContainsFunc(all, func(c Checkpoint) bool { return c.ID == id })
}

func (m *Model) judgeDamage(t Turn) error {
	drops := slices.DeleteFunc(slices.Clone(t.Dropped), func(s string) bool { return !strings.Contains(s, "damaged") })
	for _, text := range slices.Concat(t.Damage, drops) {
		doubtful := func(id string) bool {
			c, ok := m.known[id]
			if !ok {
				c = Checkpoint{Transient: true, Cut: t.Span}
			}
			return m.Doubtful(c, t.Away...)
		}
		if !slices.ContainsFunc(checkpointID.FindAllString(text, -1), doubtful) {
			return Damage.Found("%s", text)
		}
	}
	return nil
}

// judgeChoices checks that Fermata has chosen the newest checkpoint.
func (m *Model) judgeChoices(t Turn) error {
	for i, r := range t.Restores {
		used, ok := m.known[r.Source]
		others := slices.Concat(t.Restores[:i], t.Restores[i+1:])
		rival := slices.ContainsFunc(others, func(o Restore) bool { return o.Cluster == r.Cluster && o.Choice == Named }) ||
			slices.ContainsFunc(t.Boots, func(b Boot) bool { return b.Cluster == r.Cluster })
		// With a schedule, a recovery that soon follows another one goes further back on purpose.
		again := m.recovered[r.Cluster] ||
			slices.ContainsFunc(others, func(o Restore) bool { return o.Cluster == r.Cluster })
		if !ok || r.Choice == Named || rival || r.Choice == Recovery && again && slices.Contains(t.Ticking, r.Cluster) {
			continue
		}
		for _, c := range m.Checkpoints(r.Cluster) {
			eligible := r.Choice == Latest || c.Cut.From.After(m.begun[r.Cluster])
			forced := c.Transient && slices.Contains(t.Forced, c.Cluster)
			if eligible && !forced && c.Epoch > used.Epoch && !m.Doubtful(c, t.Away...) && !m.givenUp(t, c) {
				return LostWork.Found("cluster %s went back to %s, although %s was intact", r.Cluster, used.ID, c.ID)
			}
		}
	}
	return nil
}

// judgeDrains checks that a drain has left none of the transient checkpoints from before it.
func (m *Model) judgeDrains(t Turn) error {
	for _, c := range t.Listed {
		if c.Transient && slices.Contains(t.Drained, c.Cluster) && has(m.listed, c.ID) && !m.Doubtful(m.known[c.ID]) {
			return LostWork.Found("%s is still transient after a drain", c.ID)
		}
	}
	return nil
}

// givenUp reports whether somebody has asked to delete a checkpoint, or a later one that has replaced it.
func (m *Model) givenUp(t Turn, c Checkpoint) bool {
	return slices.Contains(t.Purged, c.Cluster) || slices.ContainsFunc(t.Deleted, func(id string) bool {
		return id == c.ID || c.Transient && m.known[id].Cluster == c.Cluster && m.known[id].Epoch > c.Epoch
	})
}

// Misses reports whether a checkpoint has gone without a reason so far. An event may still be on its way.
func (m *Model) Misses(t Turn) bool { return m.judgeLosses(t) != nil }

// judgeLosses checks that each checkpoint that has gone had a reason.
func (m *Model) judgeLosses(t Turn) error {
	for _, c := range slices.Concat(m.listed, t.Taken) {
		if !has(t.Listed, c.ID) && !m.givenUp(t, c) && !m.mayGo(t, c) {
			return LostCheckpoint.Found("%s (transient: %t) has gone; nobody asked for that, and no event says so",
				c.ID, c.Transient)
		}
	}
	return nil
}

func (m *Model) mayGo(t Turn, c Checkpoint) bool {
	newer, stable := map[string]bool{}, map[string]bool{}
	for _, o := range slices.Concat(m.listed, t.Taken, t.Listed) {
		if o.Cluster == c.Cluster && o.Epoch > c.Epoch {
			if newer[o.ID] = true; !o.Transient {
				stable[o.ID] = true
			}
		}
	}
	if !c.Transient {
		return slices.ContainsFunc(t.Rules, func(r Rule) bool {
			return (r.Cluster == "" || r.Cluster == c.Cluster) && len(stable) >= r.KeepLast &&
				!(r.KeepLabelled && c.Labelled)
		})
	}
	announced := false
	for _, text := range slices.Concat(m.dropped, t.Dropped) {
		for _, id := range checkpointID.FindAllString(text, -1) {
			announced = announced || id == c.ID
			if _, seen := m.known[id]; !seen && slices.Contains(t.Dropped, text) { // it has come and gone in this turn
				newer[id] = true
			}
		}
	}
	leftBehind := slices.ContainsFunc(t.Restores, func(r Restore) bool {
		return r.Cluster == c.Cluster && r.Choice == Named && r.Source != c.ID
	})
	return len(stable) > 0 || len(newer) >= keptTransient || announced || leftBehind ||
		m.etcdLost.After(c.Cut.From) || !t.EtcdLost.IsZero()
}
