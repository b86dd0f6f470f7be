package tiers

import (
	"slices"
	"time"

	"fermata/protocol/tier"
)

// node follows nodeagent/tier.
type node struct {
	tier.Node
	*directory
	w           *world
	agent       int // counts its restarts
	silentUntil time.Duration
	member      *member // nil: it has no guests
}

// directory is a tier. It outlives the agent, but not the node.
type directory struct {
	shelf  tier.Shelf[pack]
	files  map[pack]bool // whether each is intact
	parts  map[tier.Part]*part
	spoilt map[pack]bool // by a fault, at any time; only the checks know that
}

func (d *directory) intact(p pack) bool { return d.files[p] }

func (n *node) answers() bool { return n.w.now >= n.silentUntil }

func (n *node) hasGuests() bool { return n.member != nil }

func (n *node) silence(d time.Duration) { n.silentUntil = max(n.silentUntil, n.w.now+d) }

func (n *node) wipe() {
	if n.agent++; n.hasGuests() {
		n.member, n.w.guests.run = nil, false
	}
	n.directory = &directory{files: map[pack]bool{}, parts: map[tier.Part]*part{}, spoilt: map[pack]bool{}}
}

func (n *node) restartAgent() {
	if n.agent++; n.hasGuests() {
		n.member = &member{node: n, hosted: n.member.hosted}
	}
}

// register is a heartbeat. Its answer may be overtaken by many others.
func (n *node) register() {
	var newest uint64
	for p := range n.shelf.Parts {
		newest = max(newest, p.Epoch)
	}
	w := n.w
	if w.pause(hop); newest > 0 && n.answers() && w.leader != nil {
		keep := w.cluster.TierKeep(newest)
		w.After(w.some(hop<<w.rng.IntN(8)), func() { n.trim(keep) })
	}
}

func (n *node) trim(keep tier.Keep) {
	var reading uint64
	if n.hasGuests() && n.member.fetches(n.w.now) {
		reading = n.member.since
	}
	for _, p := range n.shelf.Trim(clusterName, func(epoch uint64) bool { return keep.Has(epoch) || epoch < reading }) {
		delete(n.parts, p)
	}
	n.sweep()
}

func (d *directory) sweep() {
	for _, p := range d.shelf.Sweep(clusterName) {
		delete(d.files, p)
	}
}

func (d *directory) use(c tier.Chain) (end func()) {
	d.shelf.Open(c)
	return func() {
		d.shelf.Close(c)
		d.sweep()
	}
}

func (d *directory) addPack(c tier.Chain, p pack) {
	d.files[p] = true
	d.shelf.AddPack(c, p)
}

func (d *directory) addPart(p *part) {
	d.parts[p.Part] = p
	d.shelf.AddPart(p.Part, p.packs)
}

func (n *node) full() bool { return len(n.files) >= n.w.plan.Room }

func (n *node) crowded() bool { return len(n.files) > n.w.plan.Room/2 }

// keepPart is the work of a partner.
func (n *node) keepPart(p *part, from *directory, keep tier.Keep) error {
	n.trim(keep)
	defer n.use(p.Chain)()
	for _, missing := range n.shelf.Missing(p.packs) {
		if n.full() {
			return errFull
		}
		if !from.intact(missing) {
			return errCorrupt
		}
		n.addPack(p.Chain, missing)
	}
	n.w.pause(hop)
	n.addPart(p)
	n.w.truth.noteCopy(n, p)
	return nil
}

// stage returns when the node has an intact copy of a part.
func (n *node) stage(p heldPart) error {
	defer n.use(p.Chain)()
	for _, wanted := range p.packs {
		if n.intact(wanted) {
			continue
		}
		n.shelf.DropPack(wanted)
		delete(n.files, wanted)
		n.w.pause(hop)
		switch {
		case slices.ContainsFunc(p.holders, func(h *node) bool { return h.answers() && h.intact(wanted) }):
			n.addPack(p.Chain, wanted)
		case slices.ContainsFunc(p.holders, func(h *node) bool { return !h.answers() }):
			return errSilent
		default:
			return errCorrupt
		}
	}
	n.addPart(p.part)
	return nil
}

// load reads a part that was staged. As in the product, the hashes of the pages show any damage.
func (n *node) load(p *part, base memory, to *memory) error {
	if slices.ContainsFunc(p.packs, func(p pack) bool { return !n.intact(p) }) {
		return errCorrupt
	}
	p.read(to, base)
	return nil
}

func (n *node) drainPart(p heldPart, base memory, to *memory) error {
	if err := n.stage(p); err != nil {
		return err
	}
	n.w.useRepository()
	if err := n.load(p.part, base, to); err != nil {
		return err
	}
	if m := n.member; m != nil && p.Node == n.Name && m.stableEpoch != 0 && m.stableEpoch <= p.Epoch {
		m.stableEpoch, m.stable = p.Epoch, p.image
	}
	return nil
}
