package tiers

import (
	"errors"
	"slices"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/tier"
)

// leader is a coordinator during one term. Its processes die with it, so all their changes are fenced.
type leader struct {
	*world
	claimed  bool // by an operation other than a transient round
	deleting bool
	drainAt  time.Duration
}

func (w *world) elect() {
	if w.leader != nil || w.has(LeaderLoss) {
		return
	}
	l := &leader{world: w, claimed: w.cluster.State == api.ClusterState_CLUSTER_STATE_STARTING}
	w.leader = l
	w.every(roundEvery, l.leads, l.operate)
	w.every(roundEvery, l.leads, l.tendTiers)
	w.every(2*roundEvery, l.leads, l.deleteOld)
}

func (l *leader) leads() bool { return l.leader == l }

// asked takes one of the operator's commands, if it is of this kind.
func (l *leader) asked(k Kind) bool {
	if len(l.commands) == 0 || l.commands[0] != k {
		return false
	}
	l.commands = l.commands[1:]
	return true
}

func (l *leader) claim(operation func()) {
	l.await(func() bool { return !l.deleting })
	l.claimed = true
	operation()
	l.claimed = l.cluster.State == api.ClusterState_CLUSTER_STATE_STARTING
}

func (l *leader) operate() {
	switch {
	case l.has(Stop) && !l.claimed:
		l.endGuests()
		l.cluster.State, l.cluster.Desired = api.ClusterState_CLUSTER_STATE_STOPPED, api.ClusterState_CLUSTER_STATE_STOPPED
	case !l.guests.run:
		l.claim(l.recover)
	case l.asked(Rollback):
		l.claim(func() { _ = l.restart(anyOf(l.rng, l.candidates())) }) // the guests go on, or are recovered
	case l.asked(Checkpoint):
		l.claim(l.takeDirect)
	default:
		err := l.takeTransient()
		if errors.Is(err, errFull) || errors.Is(err, errNoBase) || errors.Is(err, errCorrupt) {
			l.Logf("falls through: %q", err)
			l.claim(l.takeDirect)
		}
	}
}

// cut begins a round.
func (l *leader) cut() (epoch uint64, at guests) {
	l.cluster.Epoch++
	l.truth.cuts[l.cluster.Epoch] = &cut{at: l.now, memory: l.guests.memory, parent: l.truth.head}
	return l.cluster.Epoch, l.guests
}

// finish tells the members that a round is committed, unless they are silent or have a new agent.
func (l *leader) finish(keep func(*member)) (tell func()) {
	var members []*member
	for _, n := range l.nodesThat((*node).hasGuests) {
		members = append(members, n.member)
	}
	return func() {
		l.pause(hop)
		for _, m := range members {
			if m.node.answers() && !m.busy {
				keep(m)
			}
		}
	}
}

func (l *leader) takeDirect() {
	l.await(func() bool { // it reads all memory
		return len(l.nodesThat(func(n *node) bool { return n.hasGuests() && n.member.fetches(l.now) })) == 0
	})
	if !l.guests.run {
		return
	}
	epoch, at := l.cut()
	tell := l.finish(func(m *member) { m.keepDirect(epoch, at) })
	if askAll(l.nodesThat((*node).hasGuests), func(*node) error { l.useRepository(); return nil }) != nil {
		return
	}
	l.stable[epoch], l.truth.head = at.memory, epoch
	l.stats.Direct++
	l.Logf("@%d is stable", epoch)
	if l.has(Unheard) { // the round is set aside
		return
	}
	tell()
	l.cluster.Tier.Ledger, l.cluster.Tier.Urgent = l.cluster.Tier.Direct(epoch), false
}

func (l *leader) partners() (_ map[string]string, lonely []string) {
	var members, spare []tier.Node
	for _, n := range l.nodes {
		if n.hasGuests() {
			members = append(members, n.Node)
		} else if n.answers() {
			spare = append(spare, n.Node)
		}
	}
	return tier.Partners(members, spare, l.cluster.Tier.Partners)
}

func (l *leader) takeTransient() error {
	record, ledger := &l.cluster.Tier, l.cluster.Tier.Ledger
	partners, lonely := l.partners()
	if len(lonely) > 0 {
		record.Urgent = len(ledger.Kept) > 0
		return errSilent
	}
	if ledger.Base < l.cluster.Since {
		return errNoBase
	}
	epoch, at := l.cut()
	members, tell := l.nodesThat((*node).hasGuests), l.finish(func(m *member) { m.baseline = m.pending })
	err := askAll(members, func(n *node) error {
		return n.member.persist(order{epoch, ledger.Base, ledger.Keep(), l.node(partners[n.Name]), at})
	})
	if k := (tier.Checkpoint{Epoch: epoch, Base: ledger.Base, Parts: len(members)}); err == nil {
		delay := hop
		if l.has(SlowEtcd) {
			delay *= 10
		}
		l.After(l.some(delay), func() { l.commit(k, partners) })
		l.sleep(hop)
	}
	var committed bool // whether or not the commit was answered, this tells the same
	if record.Ledger, committed = record.Abort(epoch); committed {
		tell()
	}
	l.truth.cuts[epoch].decided = true
	return err
}

// commit is a transaction that has reached etcd.
func (l *leader) commit(k tier.Checkpoint, partners map[string]string) {
	record := &l.cluster.Tier
	next, err := record.Commit(k)
	if err != nil || !l.leads() {
		return
	}
	record.Ledger, record.Partners = next, partners
	if slices.ContainsFunc(l.nodes, (*node).crowded) && next.Draining.Epoch == 0 && next.Kept[0].Base == k.Base {
		record.Urgent = true
	}
	if l.stats.Transient++; l.has(Hang) {
		l.stats.DuringHang++
	}
	l.Logf("@%d is transient, on @%d; partners %v", k.Epoch, k.Base, partners)
	l.checkCommit(k)
}
