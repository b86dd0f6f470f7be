package tiers

import (
	"slices"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/tier"
)

// candidates returns the epochs of all checkpoints, the oldest first.
func (l *leader) candidates() []uint64 {
	all := l.stableEpochs()
	for _, k := range l.cluster.Tier.All() {
		all = append(all, k.Epoch)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// recover restarts the cluster from the newest checkpoint of its run that can be read, or else boots it.
func (l *leader) recover() {
	l.useRepository()
	l.await(func() bool { return slices.ContainsFunc(l.nodes, (*node).answers) })
	checkChoice := l.expectBest()
	for _, epoch := range slices.Backward(append([]uint64{0}, l.candidates()...)) {
		if epoch != 0 && !l.cluster.Continues(epoch) {
			continue
		}
		checkChoice(epoch)
		err := l.restart(epoch)
		if err == nil {
			l.cluster.Tier.Ledger = l.cluster.Tier.Recovered()
			return
		}
		l.Logf("skips @%d: %q", epoch, err)
	}
}

func (w *world) endGuests() {
	w.guests.run = false
	for _, n := range w.nodes {
		n.member = nil
	}
}

// layout is where the guests of a restart will run.
type layout struct {
	where map[string]string
	nodes []*node
	hosts map[*node]*hosted
}

func (l *leader) place(on []*node) layout {
	p := layout{where: map[string]string{}, hosts: map[*node]*hosted{}}
	for i := range leafCount {
		if p.where[guestOf(i)] == "" {
			p.where[guestOf(i)] = anyOf(l.rng, on).Name
		}
		n := l.node(p.where[guestOf(i)])
		if p.hosts[n] == nil {
			p.hosts[n], p.nodes = &hosted{}, append(p.nodes, n)
		}
		p.hosts[n].leaves = append(p.hosts[n].leaves, i)
	}
	return p
}

// restart follows coordinator/operation. With epoch 0, the guests boot.
func (l *leader) restart(epoch uint64) error {
	answering := l.nodesThat((*node).answers)
	if len(answering) == 0 {
		return errSilent
	}
	plan := l.place(answering)
	base, stable := l.stable[epoch]
	count := &l.stats.FromStable
	if !stable && epoch != 0 {
		all := l.cluster.Tier.All()
		i := slices.IndexFunc(all, func(k tier.Checkpoint) bool { return k.Epoch == epoch })
		if i < 0 {
			return errCorrupt
		}
		if err := l.stage(all[i], plan); err != nil {
			return err
		}
		base, count = l.stable[all[i].Base], &l.stats.FromTier
	}
	err := l.raise(epoch, base, plan)
	if err == nil && epoch != 0 {
		*count++
		l.checkMemory("T5", epoch, l.guests.memory)
	}
	return err
}

// stage has each node fetch the parts with its guests.
func (l *leader) stage(k tier.Checkpoint, plan layout) error {
	parts, err := l.find(k, l.nodes)
	if err != nil {
		return err
	}
	return askAll(plan.nodes, func(n *node) error {
		host := plan.hosts[n]
		for _, p := range parts {
			if !slices.ContainsFunc(host.leaves, func(i int) bool { _, has := p.image[i]; return has }) {
				continue
			}
			if err := n.stage(p); err != nil {
				return err
			}
			host.origin = append(host.origin, p.part)
		}
		return nil
	})
}

// raise replaces the guests.
func (l *leader) raise(epoch uint64, base memory, plan layout) error {
	c := &l.cluster
	c.Epoch++
	c.Replace(store.Successor{Epoch: c.Epoch, Checkpoint: epoch, Assignments: plan.where}, time.Time{})
	l.Logf("restarts from @%d on %v", epoch, plan.where)
	l.truth.head = epoch
	l.endGuests()
	l.pause(10 * hop)
	restored := base
	for _, n := range plan.nodes {
		host := plan.hosts[n]
		for _, p := range host.origin {
			if err := n.load(p, base, &restored); err != nil {
				return err
			}
		}
		host.since, host.arrives = c.Since, l.now+l.some(50*hop)
		n.member = &member{node: n, hosted: *host}
	}
	l.guests = guests{run: true, memory: restored}
	c.Raised(false, time.Time{})
	c.State = api.ClusterState_CLUSTER_STATE_RUNNING
	return nil
}
