package tiers

import (
	"errors"
	"slices"

	"fermata/coordinator/store"
	"fermata/protocol/tier"
)

// heldPart is a part with the nodes that have listed it. Its own node comes first.
type heldPart struct {
	*part
	holders []*node
}

// find asks nodes for the parts of a checkpoint.
func (l *leader) find(k tier.Checkpoint, ask []*node) (parts []heldPart, err error) {
	l.pause(hop)
	err = errCorrupt
	for _, of := range l.nodes {
		var held heldPart
		for _, n := range ask {
			p := n.parts[tier.Part{Chain: tier.Chain{Cluster: clusterName, Node: of.Name}, Epoch: k.Epoch}]
			if !n.answers() {
				err = errSilent
			} else if p != nil {
				if held = (heldPart{p, append(held.holders, n)}); n == of {
					slices.Reverse(held.holders)
				}
			}
		}
		if held.part != nil {
			parts = append(parts, held)
		}
	}
	if len(parts) < k.Parts {
		return nil, err
	}
	return parts, nil
}

// tendTiers follows the keeper and coordinator/tiers.
func (l *leader) tendTiers() {
	record := &l.cluster.Tier
	leaves := l.cluster.AtRest() && !l.claimed
	switch {
	case record.Draining.Epoch != 0, len(record.Kept) > 0 && (leaves || record.Urgent || l.now >= l.drainAt):
		l.drainAt = l.now + l.plan.DrainEvery
		l.drain()
	case leaves && len(record.Partners) > 0:
		*record = store.Tier{Ledger: record.Emptied(l.cluster.Epoch, "stopped")}
	}
}

func (l *leader) drain() {
	record := &l.cluster.Tier
	record.Ledger = record.BeginDrain()
	k := record.Draining
	l.Logf("drains @%d", k.Epoch)
	err := l.store(k)
	l.pause(hop)
	_, kept := record.Find(k.Epoch)
	switch {
	case err == nil:
		l.await(func() bool { return !l.claimed }) // a restart may have chosen a checkpoint that this removes
		record.Ledger, record.Urgent = record.Drained(k.Epoch), false
		l.stats.Drains++
	case errors.Is(err, errCorrupt):
		record.Ledger = record.Damaged(k.Epoch)
	case !kept && (record.Base > k.Epoch || l.cluster.Since > k.Epoch):
		record.Ledger = record.Abandoned(k.Epoch)
	}
	l.Logf("the drain of @%d has ended: %v", k.Epoch, err)
}

// store makes a transient checkpoint a stable one.
func (l *leader) store(k tier.Checkpoint) error {
	l.useRepository()
	if _, stored := l.stable[k.Epoch]; stored {
		return nil
	}
	base, exists := l.stable[k.Base]
	if !exists {
		return errCorrupt
	}
	holders := l.cluster.Holders()
	parts, err := l.find(k, l.nodesThat(func(n *node) bool { return slices.Contains(holders, n.Name) }))
	var drained memory
	for i := 0; i < len(parts) && err == nil; i++ {
		err = parts[i].drain(base, &drained)
	}
	if err != nil {
		return err
	}
	l.useRepository()
	l.checkMemory("T2", k.Epoch, drained)
	if l.stable[k.Epoch] = drained; l.has(Unheard) {
		return errSilent
	}
	return nil
}

// drain asks one holder after the other to store the part. It counts as damaged only if all say so.
func (p heldPart) drain(base memory, to *memory) error {
	failure := errCorrupt
	for _, n := range p.holders {
		answer := n.ask(func() error { return n.drainPart(p, base, to) })
		if err := answer(); err == nil {
			return nil
		} else if !errors.Is(err, errCorrupt) {
			failure = err
		}
	}
	return failure
}
