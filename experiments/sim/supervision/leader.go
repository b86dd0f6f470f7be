package supervision

import (
	"errors"
	"slices"
	"time"

	"fermata/coordinator/inventory"
	"fermata/coordinator/recovery"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

const (
	running  = api.ClusterState_CLUSTER_STATE_RUNNING
	starting = api.ClusterState_CLUSTER_STATE_STARTING
	stopped  = api.ClusterState_CLUSTER_STATE_STOPPED
)

// maxSkew bounds the difference between the calendar clocks of two leaders.
const maxSkew = 500 * time.Millisecond

var (
	errBusy    = errors.New("the cluster has changed")
	errNoNodes = errors.New("no node answers")
	errLost    = errors.New("a node does not answer")
)

// leader is one term of a coordinator.
type leader struct {
	w     *world
	clock clock
	ahead time.Duration // of its calendar clock

	// By clock:
	begun          time.Duration
	heard, created map[*node]time.Duration

	steady time.Duration // since when nodes can register, in real time
	lost   map[string]error
	busy   bool // an operation other than a checkpoint runs
}

func (w *world) elect() {
	if w.leader != nil || w.has(LeaderLoss, nil) {
		return
	}
	l := &leader{
		w: w, clock: w.newClock(), ahead: w.some(maxSkew), steady: w.now,
		heard: map[*node]time.Duration{}, created: map[*node]time.Duration{}, lost: map[string]error{},
	}
	w.leader, l.begun = l, l.clock.read()
	w.Logf("a new term begins")
	for _, duty := range []func(sleeper){l.supervise, l.checkpoint} {
		w.Spawn(func(sleep sleeper) { duty(l.whileLeading(sleep)) })
	}
}

// whileLeading returns a sleeper that also waits for etcd, and that ends a process with the term.
func (l *leader) whileLeading(sleep sleeper) sleeper {
	return func(d time.Duration) bool {
		awake := l.w.leader == l && sleep(d)
		for awake && l.w.has(EtcdDown, nil) {
			awake = sleep(l.w.lasts[hit{EtcdDown, nil}] - l.w.now)
			l.steady = l.w.now
		}
		return awake && l.w.leader == l
	}
}

func (l *leader) now() time.Time { return time.Unix(1e9, 0).Add(l.w.now + l.ahead) }

// accept answers a registration. It returns the epoch before which the lease is withheld, and whether those
// guests are to be ended.
func (l *leader) accept(n *node, info *api.NodeInfo) (withheld uint64, end bool) {
	c := l.w.cluster
	n.registered, n.accepted, l.heard[n] = info, l.w.now, l.clock.read()
	delete(l.lost, n.name)
	if slices.ContainsFunc(info.Guests, func(g *api.GuestStatus) bool { return inventory.IsSuperseded(c, g) }) {
		return c.Since, c.State != starting
	}
	return 0, false
}

// inventory returns the nodes as they have registered. With ask, those that answer describe themselves.
func (l *leader) inventory(ask bool) (all inventory.Nodes) {
	for _, n := range l.w.nodes {
		v := &inventory.Node{Info: n.registered, Alive: l.w.now-n.accepted < l.w.plan.Lease}
		if ask && v.Alive && n.answers() {
			v.Info, v.Answered = n.describe(), true
		}
		all = append(all, v)
	}
	return all
}

// observe returns the failure of the cluster, if the leader knows enough to tell.
func (l *leader) observe(ask bool) (f recovery.Failure, known bool) {
	w, nodes := l.w, l.inventory(ask)
	known = true
	for i, n := range w.nodes {
		judged := w.now-l.steady > w.plan.Lease
		if judged && !nodes[i].Alive {
			l.lost[n.name] = errLost
		}
		if len(w.cluster.GuestsOn(n.name)) == 0 {
			continue
		}
		if l.lost[n.name] != nil {
			w.truth.failed |= spec.NodeLost
		}
		known = known && (judged || l.heard[n] != 0)
	}
	f, sure := recovery.Observe(w.cluster, nodes, func(node string) error { return l.lost[node] })
	if !sure && f.Causes == 0 && !ask {
		return l.observe(true)
	}
	return f, known && (sure || f.Causes != 0)
}

// supervise completes an interrupted restart, obeys the operator, and recovers the cluster.
func (l *leader) supervise(sleep sleeper) {
	w := l.w
	for sleep(w.some(w.plan.Lease / 4)) {
		switch {
		case w.cluster.State == starting:
			_ = l.restart(sleep, w.truth.head, w.truth.automatic, false) // the cluster is then down, or still starting
		case len(w.commands) > 0:
			command := w.commands[0]
			w.commands = w.commands[1:]
			l.obey(sleep, command)
		default:
			l.recover(sleep)
		}
	}
}

func (l *leader) obey(sleep sleeper, command Fault) {
	w := l.w
	choice := int(command.For / time.Millisecond)
	switch {
	case command.Kind == ChangeFence:
		w.spec.Policies.Fence = fences[choice%len(fences)]
	case command.Kind == Rollback && len(w.checkpoints) > 0:
		if from := w.checkpoints[choice%len(w.checkpoints)]; from.intact {
			_ = l.restart(sleep, from, false, false) // the operator does not try again
		}
	case command.Kind == Stop && !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.answers() }):
		w.Logf("the cluster is stopped")
		w.cluster.State, w.cluster.Desired, w.cluster.Recovery = stopped, stopped, store.Recovery{}
		for _, n := range w.nodes {
			n.destroy(w.cluster.Since + 1)
		}
	}
}

func (l *leader) recover(sleep sleeper) {
	w := l.w
	f, known := l.observe(false)
	if !known {
		return
	}
	d := recovery.Decide(w.cluster, &w.spec, f, l.now())
	if d.Record.Phase != w.cluster.Recovery.Phase {
		w.Logf("recovery: %q: %s; %s", d.Record.Phase, d.Record.Failure, d.Record.Reason)
	}
	if w.cluster.Recovery = d.Record; !d.Restart {
		return
	}
	err := recovery.ErrNoCheckpoint
	for _, from := range slices.Backward(w.checkpoints) {
		if from.intact && w.cluster.Continues(from.epoch) {
			err = l.restart(sleep, from, true, true)
			break
		}
	}
	if err != nil && !errors.Is(err, errBusy) && w.leader == l {
		w.cluster.Recovery = recovery.Failed(w.cluster.Recovery, err, l.now())
	}
}

// restart replaces the cluster's incarnation. attempt says that it is the beginning of a recovery.
func (l *leader) restart(sleep sleeper, from *checkpoint, automatic, attempt bool) error {
	w := l.w
	l.busy = true
	defer func() { l.busy = false }()
	var usable, silent []*node
	for i, v := range l.inventory(true) {
		if v.Answered {
			usable = append(usable, w.nodes[i])
		} else {
			silent = append(silent, w.nodes[i])
		}
	}
	if len(usable) == 0 {
		return errNoNodes
	}
	if f, _ := l.observe(true); attempt && f.Causes == 0 {
		return errBusy
	}
	w.noteRestart(from, automatic, attempt)
	policy := max(w.cluster.Fencing, w.cluster.Replaced)
	w.cluster.Epoch++
	w.cluster.Replace(store.Successor{
		Epoch: w.cluster.Epoch, Checkpoint: from.epoch, Assignments: place(usable), Fencing: w.spec.Policies.Fencing(), Attempt: attempt,
	}, l.now())
	c := w.cluster
	w.Logf("epoch %d begins from checkpoint %d: %v, fence %s", c.Since, from.epoch, c.Assignments, c.Fencing)

	hosts := usable[:min(len(usable), len(guestNames))]
	unended := l.call(sleep, usable, func(n *node) { n.destroy(c.Since) })
	raised := !slices.ContainsFunc(unended, func(n *node) bool { return slices.Contains(hosts, n) })
	if raised {
		var left time.Duration
		for _, n := range append(silent, unended...) {
			begun := max(l.begun, l.heard[n], l.created[n])
			left = max(left, policy.Wait(w.plan.Lease)-(l.clock.read()-begun))
		}
		raised = sleep(l.clock.real(left)) && len(l.call(sleep, hosts, func(n *node) { n.create(c) })) == 0
	}
	if raised {
		for _, n := range hosts {
			l.created[n] = l.clock.read()
		}
		raised = len(l.call(sleep, hosts, func(n *node) { n.release(c.Since) })) == 0
	}
	if !raised {
		l.call(sleep, hosts, func(n *node) { n.destroy(c.Since + 1) })
	}
	switch {
	case !sleep(0):
		return errBusy
	case !raised:
		w.Logf("the restart has failed")
		w.cluster.State, w.truth.failed = api.ClusterState_CLUSTER_STATE_BROKEN, spec.AllCauses
		return errLost
	}
	w.cluster.Raised(automatic, l.now())
	w.cluster.State = running
	w.noteRaised(automatic)
	return nil
}

// call lets nodes do something, and returns those that have not.
func (l *leader) call(sleep sleeper, nodes []*node, do func(*node)) (failed []*node) {
	for _, n := range nodes {
		if sleep(l.w.some(30*time.Millisecond)) && n.answers() {
			do(n)
		} else {
			failed = append(failed, n)
		}
	}
	return failed
}

// checkpoint takes automatic checkpoints. A round is one step here.
func (l *leader) checkpoint(sleep sleeper) {
	w, since := l.w, l.now()
	for sleep(w.some(w.plan.Lease / 2)) {
		c := w.cluster
		if c.State != running && !l.busy { // during a restart, the decision is left to Decide
			since = l.now()
			continue
		}
		every := schedule.IntervalOf(w.spec.Policies.Checkpoint, c, l.now())
		do, _ := schedule.Decide(schedule.State{Every: every, Phase: schedule.Phase(c.Name), Since: since, Done: c.Checkpoints, Busy: l.busy}, l.now())
		if do == schedule.Miss {
			w.cluster.Checkpoints = c.Checkpoints.Noted(l.now(), "missed")
		}
		if do == schedule.Begin {
			w.checkSchedule(l, every)
			l.take(sleep)
		}
	}
}

func (l *leader) take(sleep sleeper) {
	w, begun, cost := l.w, l.now(), l.w.some(l.w.plan.Lease/4)
	if w.has(SlowDisk, nil) {
		cost *= 40
	}
	w.cluster.Epoch++
	c, whole, began := w.cluster, w.allRun(), w.now
	switch {
	case !sleep(cost), w.cluster.Since != c.Since, w.cluster.State != running: // it has given way
	case !whole || !w.allRun() || w.has(FullDisk, nil):
		w.cluster.Checkpoints = w.cluster.Checkpoints.Failed(l.now(), "failed")
		w.truth.tried = w.now
	default:
		taken := &checkpoint{epoch: c.Epoch, parent: w.truth.head, intact: !w.has(LyingDisk, nil)}
		w.Logf("checkpoint %d is committed; intact: %t", taken.epoch, taken.intact)
		w.checkpoints, w.cluster.Checkpoints = append(w.checkpoints, taken), w.cluster.Checkpoints.Taken(begun, cost)
		w.truth.head, w.truth.taken, w.truth.row = taken, began, 0
		w.stats.Checkpoints++
	}
}
