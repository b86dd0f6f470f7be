package tiers

import (
	"fmt"
	"slices"
	"time"

	"fermata/protocol/tier"
)

// truth is what has really happened. Only the checks read it.
type truth struct {
	cuts map[uint64]*cut
	head uint64 // the newest committed checkpoint that leads to the guests' state; 0: none

	listed []tier.Checkpoint // by the ledger, at the last check
}

// cut is a round, whatever its outcome.
type cut struct {
	at      time.Duration
	memory  memory
	parent  uint64 // head at that time
	copies  []replica
	decided bool // its leader has acted on an outcome
	deleted bool // by the operator
}

// replica is a copy of a part that a round has made.
type replica struct {
	*part
	on *node
	in *directory
}

func (r replica) wiped() bool { return r.on.directory != r.in }

func (r replica) struck() bool {
	return r.wiped() || slices.ContainsFunc(r.packs, func(p pack) bool { return r.in.spoilt[p] })
}

func (t *truth) noteCopy(n *node, p *part) {
	c := t.cuts[p.Epoch]
	c.copies = append(c.copies, replica{p, n, n.directory})
}

func (t *truth) leadsHere(epoch uint64) bool {
	at := t.head
	for at > epoch {
		at = t.cuts[at].parent
	}
	return at == epoch
}

// survives reports whether each part has a copy that is untouched by faults, and usable.
func (c *cut) survives(usable func(*node) bool) bool {
	for _, r := range c.copies {
		if !slices.ContainsFunc(c.copies, func(o replica) bool { return o.part == r.part && !o.struck() && usable(o.on) }) {
			return false
		}
	}
	return true
}

func (w *world) violate(invariant, format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf("%s: %s", invariant, fmt.Sprintf(format, args...))
	}
}

// listed yields the checkpoints in the ledger, without the help of its methods.
func (w *world) listed(yield func(tier.Checkpoint) bool) {
	if k := w.cluster.Tier.Draining; k.Epoch == 0 || yield(k) {
		slices.Values(w.cluster.Tier.Kept)(yield)
	}
}

func (w *world) exists(epoch uint64) bool {
	_, found := w.stable[epoch]
	for k := range w.listed {
		found = found || k.Epoch == epoch
	}
	return found
}

func (w *world) checkMemory(invariant string, epoch uint64, got memory) {
	if want := w.truth.cuts[epoch].memory; got != want {
		w.violate(invariant, "@%d reads as %v, but the guests had %v", epoch, got, want)
	}
}

func (w *world) checkPacks(n *node, p *part) {
	for _, needed := range p.packs {
		if !n.files[needed] && !n.spoilt[needed] {
			w.violate("T4", "%s lacks pack %d of the part of %s in @%d", n.Name, needed, p.Node, p.Epoch)
		}
	}
}

func (w *world) checkCommit(k tier.Checkpoint) {
	c := w.truth.cuts[k.Epoch]
	if w.truth.head = k.Epoch; c.decided {
		w.violate("T6", "@%d is committed after its abort", k.Epoch)
	}
	base, exists := w.stable[k.Base]
	var got memory
	for _, r := range c.copies {
		if !slices.ContainsFunc(c.copies, func(o replica) bool { return o.part == r.part && o.on.Group != r.on.Group }) {
			w.violate("T1", "the part of %s in @%d is only in %s", r.Node, k.Epoch, r.on.Group)
		}
		r.read(&got, base)
	}
	if exists { // otherwise checkLedger complains
		w.checkMemory("T2", k.Epoch, got)
	}
}

// checkLedger follows each step.
func (w *world) checkLedger() {
	for k := range w.listed {
		if _, exists := w.stable[k.Base]; !exists {
			w.violate("T3", "@%d builds on @%d, which is deleted", k.Epoch, k.Base)
		}
		for _, r := range w.truth.cuts[k.Epoch].copies {
			if r.wiped() {
				continue
			}
			if w.checkPacks(r.on, r.part); r.in.parts[r.Part] == nil {
				w.violate("T4", "%s has dropped the part of %s in @%d", r.on.Name, r.Node, k.Epoch)
			}
		}
	}
	for _, n := range w.nodes {
		if n.hasGuests() && n.member.fetches(w.now) {
			for _, p := range n.member.origin {
				w.checkPacks(n, p)
			}
		}
	}
	w.checkHead()
	w.checkDrops()
}

// checkDrops looks at the checkpoints that have left the ledger in the last step.
func (w *world) checkDrops() {
	for _, k := range w.truth.listed {
		noted := slices.ContainsFunc(w.cluster.Tier.Dropped, func(d tier.Drop) bool { return d.Epoch == k.Epoch })
		if !w.exists(k.Epoch) && !noted && w.truth.head <= k.Epoch && !w.truth.cuts[k.Epoch].deleted {
			w.violate("T8", "@%d is given up in silence", k.Epoch)
		}
	}
	w.truth.listed = slices.AppendSeq(w.truth.listed[:0], w.listed)
}

func (w *world) checkHead() {
	if !w.guests.run && !w.cluster.AtRest() { // expectBest judges the recovery
		return
	}
	// A drain that meets damage does not wait for a silent node: that might hold up all later drains.
	c := w.truth.cuts[w.truth.head]
	neverSilent := func(n *node) bool { return n.silentUntil < c.at }
	if c != nil && !w.exists(w.truth.head) && !c.deleted && c.survives(neverSilent) {
		w.violate("T6", "@%d, the newest checkpoint, is given up", w.truth.head)
	}
	for _, k := range w.cluster.Tier.Kept {
		if !w.truth.leadsHere(k.Epoch) {
			w.violate("T6", "@%d is kept, but the guests have left it behind", k.Epoch)
		}
	}
}

// expectBest returns a check for each checkpoint that a recovery tries from now on.
func (w *world) expectBest() (check func(epoch uint64)) {
	best, strikes := uint64(0), w.strikes
	for k := range w.listed {
		if w.cluster.Continues(k.Epoch) && w.truth.cuts[k.Epoch].survives((*node).answers) {
			best = max(best, k.Epoch)
		}
	}
	return func(epoch uint64) {
		if epoch < best && w.strikes == strikes && w.exists(best) {
			w.violate("T5", "the recovery goes back to @%d, although @%d has survived", epoch, best)
		}
	}
}

// checkProgress begins after the last fault, and ends the run.
func (w *world) checkProgress() {
	expect := func(what string, is func() bool) {
		limit := w.now + patience
		if w.await(func() bool { return is() || w.now > limit }); !is() {
			w.violate("T7", "waited in vain for %s", what)
		}
	}
	before := w.stats
	expect("transient checkpoints and drains", func() bool {
		return w.stats.Transient >= before.Transient+10 && w.stats.Drains >= before.Drains+2
	})
	w.strike(Fault{Kind: Stop, For: 2 * patience})
	expect("empty tiers", func() bool {
		holds := func(n *node) bool { return len(n.files)+len(n.parts) > 0 }
		return w.cluster.AtRest() && len(w.cluster.Tier.All()) == 0 && !slices.ContainsFunc(w.nodes, holds)
	})
	w.done = true
}
