package tiers

import (
	"maps"
	"slices"
	"time"

	"fermata/protocol/tier"
)

// hosted describes the guests on a node. It outlives the agent.
type hosted struct {
	since   uint64
	leaves  []int
	origin  []*part       // from which their memory arrives lazily
	arrives time.Duration // when all of it is there
}

func (h hosted) fetches(now time.Duration) bool { return now < h.arrives }

// member follows the worker of nodeagent/member, and its tier.Source.
type member struct {
	hosted
	node *node
	busy bool

	base     uint64
	baseline image // of the last round that is known to be committed
	pending  image

	stableEpoch uint64 // of the last direct round or drain
	stable      image

	generation uint64
	index      map[page]pack
}

// order is what a member is told about a transient round.
type order struct {
	epoch, base uint64
	keep        tier.Keep
	partner     *node
	cut         guests
}

// persist returns when both the node and its partner have the member's part.
func (m *member) persist(o order) error {
	if m == nil || m.busy || o.epoch < m.since {
		return errSilent
	}
	m.busy = true
	defer func() { m.busy = false }()
	n, dir := m.node, m.node.directory
	p := &part{Part: tier.Part{Chain: tier.Chain{Cluster: clusterName, Node: n.Name}, Epoch: o.epoch}}
	if err := m.rebase(o.base); err != nil {
		return err
	}
	n.trim(o.keep)
	defer n.use(p.Chain)()
	m.forget(max(o.base, o.keep.Draining))
	n.w.pause(3 * hop)
	if err := m.store(p, o.cut); err != nil {
		return err
	}
	n.w.checkPacks(n, p)
	if len(n.shelf.Missing(p.packs)) > 0 {
		return errCorrupt
	}
	n.addPart(p)
	n.w.truth.noteCopy(n, p)
	m.pending = maps.Clone(p.image)
	replicated := o.partner.ask(func() error { return o.partner.keepPart(p, dir, o.keep) })
	return replicated()
}

// rebase moves the baseline to a checkpoint that the node has drained.
func (m *member) rebase(base uint64) error {
	if m.base == base {
		return nil
	}
	if m.base == 0 || m.stableEpoch != base {
		return errNoBase
	}
	for i, l := range m.baseline {
		if l.leaf == m.stable[i].leaf {
			m.baseline[i] = storedLeaf{leaf: l.leaf, writes: l.writes}
		} else if !l.inTier() {
			delete(m.baseline, i)
		}
	}
	m.base = base
	return nil
}

// forget keeps a round from relying on packs that are gone, and from finding pages in those of an older generation.
func (m *member) forget(generation uint64) {
	if generation > m.generation {
		m.generation, m.index = generation, map[page]pack{}
	}
	gone := func(p pack) bool { return p != 0 && !m.node.shelf.HasPack(p) }
	maps.DeleteFunc(m.index, func(_ page, in pack) bool { return gone(in) })
	maps.DeleteFunc(m.baseline, func(_ int, l storedLeaf) bool { return slices.ContainsFunc(l.packs[:], gone) })
}

// store gives a part its image, and writes the pages that the tier lacks to one new pack.
func (m *member) store(p *part, cut guests) error {
	fresh := pack(p.Epoch*leafCount + uint64(m.leaves[0]))
	p.image = image{}
	for _, i := range m.leaves {
		l, known := m.baseline[i]
		if !known || l.writes != cut.writes[i] {
			l = storedLeaf{leaf: cut.memory[i], writes: cut.writes[i]}
			for j, content := range l.leaf {
				if m.index[content] == 0 {
					m.index[content] = fresh
				}
				l.packs[j] = m.index[content]
			}
		}
		if p.image[i] = l; l.inTier() {
			p.packs = append(p.packs, l.packs[:]...)
		}
	}
	slices.Sort(p.packs)
	if p.packs = slices.Compact(p.packs); !slices.Contains(p.packs, fresh) {
		return nil
	}
	if m.node.full() {
		return errFull
	}
	m.node.addPack(p.Chain, fresh)
	return nil
}

// keepDirect makes a direct round the base.
func (m *member) keepDirect(epoch uint64, cut guests) {
	m.base, m.stableEpoch, m.stable = epoch, epoch, image{}
	for _, i := range m.leaves {
		m.stable[i] = storedLeaf{leaf: cut.memory[i], writes: cut.writes[i]}
	}
	m.baseline = maps.Clone(m.stable)
}
