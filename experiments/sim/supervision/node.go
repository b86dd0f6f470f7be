package supervision

import (
	"slices"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// The times of a real agent.
const (
	registerBudget = 3 * time.Second
	registerRetry  = time.Second
)

// node is a machine with its agent.
type node struct {
	w      *world
	name   string
	clock  clock
	guests []*guest
	lease  lease // from the latest answer

	// As in etcd:
	registered *api.NodeInfo
	accepted   time.Duration // when
}

// lease is the answer to a registration.
type lease struct {
	begun    time.Duration // by the node's clock; 0: there is no lease
	withheld uint64        // incarnations before this epoch do not get it
}

type guest struct {
	name     string
	epoch    uint64
	policy   fencing.Policy
	begun    time.Duration // of its lease
	fenced   fencing.State
	released bool
	dead     bool
	ending   api.GuestEnding
}

func (g *guest) runs() bool { return g.released && !g.dead }

func (n *node) reachable() bool { return !n.w.has(PowerLoss, n) && !n.w.has(CutOff, n) }
func (n *node) answers() bool   { return n.reachable() && !n.w.has(Deaf, n) }

func (n *node) heartbeats(sleep sleeper) {
	for pause := n.w.some(n.w.plan.Lease / 3); sleep(n.clock.real(pause)); {
		if pause = registerRetry; n.register(sleep) {
			pause = n.w.plan.Lease / 3
		}
	}
}

// register reports whether the leader's answer has arrived in time.
func (n *node) register(sleep sleeper) bool {
	w := n.w
	there, back := w.some(20*time.Millisecond), w.some(20*time.Millisecond)
	if w.has(SlowNetwork, n) {
		there = w.some(registerBudget)
		back = w.some(registerBudget+1-there) - 1
	}
	begun, info := n.clock.read(), n.describe()
	if !n.reachable() || !sleep(there) || w.leader == nil || w.has(EtcdDown, nil) {
		return false
	}
	withheld, end := w.leader.accept(n, info)
	lease := lease{begun, withheld}
	if !sleep(back) || !n.reachable() {
		return false
	}
	n.renew(lease)
	if end {
		n.destroy(withheld)
	}
	return true
}

func (n *node) describe() *api.NodeInfo {
	info := &api.NodeInfo{Name: n.name}
	for _, g := range n.guests {
		s := &api.GuestStatus{Cluster: "c", Name: g.name, Epoch: g.epoch, State: api.GuestState_GUEST_STATE_RUNNING, Ending: g.ending}
		if g.dead {
			s.State = api.GuestState_GUEST_STATE_DEAD
		}
		info.Guests = append(info.Guests, s)
	}
	return info
}

func (n *node) renew(l lease) {
	n.lease = l
	for _, g := range n.guests {
		n.cover(g)
	}
}

// cover gives a guest the node's lease unless that is withheld, and sets the timers that fence it. They
// fire as late as the protocol allows.
func (n *node) cover(g *guest) {
	if n.lease.begun != 0 && g.epoch >= n.lease.withheld {
		g.begun = n.lease.begun
	}
	n.fence(g)
	begun, ttl := g.begun, n.w.plan.Lease
	for _, age := range []time.Duration{ttl * 2 / 3, ttl, 3 * ttl} { // at the first, nothing must happen yet
		if left := begun + age - n.clock.read(); left > 0 && g.policy != fencing.Off {
			n.w.After(n.clock.real(left)+n.w.some(fencing.Reaction*9/10), func() {
				if g.begun == begun {
					n.fence(g)
				}
			})
		}
	}
}

func (n *node) fence(g *guest) {
	age := n.clock.read() - g.begun
	state := g.policy.StateAt(age, n.w.plan.Lease)
	if state == g.fenced || g.dead {
		return
	}
	n.w.Logf("%s: guest %s of epoch %d is %s", n.name, g.name, g.epoch, []string{"connected", "isolated", "ended"}[state])
	n.w.checkFencing(g, state, age)
	if g.fenced = state; state == fencing.Ended {
		n.w.end(g, spec.GuestExited)
	} else if state == fencing.Isolated {
		n.w.stats.Isolations++
	}
}

// create creates this node's guests of the present incarnation of c.
func (n *node) create(c store.Cluster) {
	for _, name := range c.GuestsOn(n.name) {
		g := &guest{name: name, epoch: c.Since, policy: c.Fencing, begun: n.clock.read() - n.w.plan.Lease}
		n.guests = append(n.guests, g)
		n.cover(g)
	}
}

func (n *node) release(epoch uint64) {
	for _, g := range n.guests {
		g.released = g.released || g.epoch == epoch
	}
	if n.w.has(Poison, nil) {
		n.w.After(n.w.some(n.w.plan.Lease/4), func() { n.endGuest(api.GuestEnding_GUEST_ENDING_PANICKED) })
	}
}

// destroy removes the guests of incarnations before an epoch.
func (n *node) destroy(before uint64) {
	n.guests = slices.DeleteFunc(n.guests, func(g *guest) bool {
		g.dead = g.dead || g.epoch < before
		return g.epoch < before
	})
}

func (n *node) powerOff() {
	for _, g := range n.guests {
		n.w.end(g, spec.GuestExited)
	}
	n.guests, n.lease = nil, lease{}
}

func (n *node) endGuest(how api.GuestEnding) {
	if i := slices.IndexFunc(n.guests, (*guest).runs); i >= 0 {
		n.guests[i].ending = how
		n.w.end(n.guests[i], map[api.GuestEnding]spec.Causes{
			api.GuestEnding_GUEST_ENDING_UNSPECIFIED: spec.GuestExited, api.GuestEnding_GUEST_ENDING_PANICKED: spec.GuestPanicked,
		}[how])
	}
}
