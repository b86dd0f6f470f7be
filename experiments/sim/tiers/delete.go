package tiers

import "slices"

// deleteOld deletes stable checkpoints, beside transient rounds and drains.
func (l *leader) deleteOld() {
	if l.claimed {
		return
	}
	if l.deleting = true; l.asked(Delete) {
		l.deleteOne(anyOf(l.rng, l.stableEpochs()))
	} else {
		l.retain()
	}
	l.deleting = false
}

func (l *leader) deleteOne(epoch uint64) {
	record := &l.cluster.Tier
	if epoch == 0 || record.Needs(epoch) {
		return
	}
	record.Ledger = record.Deleting(epoch)
	l.useRepository()
	l.Logf("the operator deletes @%d", epoch)
	l.truth.cuts[epoch].deleted = true
	delete(l.stable, epoch)
}

// retain follows coordinator/archive with the rule to keep the last checkpoint.
func (l *leader) retain() {
	c := l.cluster // out of date by the time of the deletion
	l.useRepository()
	all := l.stableEpochs()
	slices.Reverse(all)
	origin := slices.IndexFunc(all, func(epoch uint64) bool { return epoch < c.Since && c.Continues(epoch) })
	for i, epoch := range all {
		if i > 0 && i != origin && !c.Tier.Retains(epoch) {
			l.Logf("deletes @%d", epoch)
			delete(l.stable, epoch)
		}
	}
}
