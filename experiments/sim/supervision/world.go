// Package supervision simulates a cluster between its checkpoint rounds: leases, fencing, automatic
// checkpoints and automatic recovery. Clocks drift, nodes are cut off, leaders and etcd fail, and the
// repository is slow, full or lies.
//
// The decisions are those that ship, in the packages schedule, recovery, fencing and store. The steps
// between them do I/O in the product, so this package has its own version of them. It follows
// protocol/RESTART.md, which also lists the invariants.
package supervision

import (
	"fmt"
	"math/rand/v2"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/experiments/sim/timeline"
	"fermata/protocol/api"
)

// Stats counts what has happened in a run.
type Stats struct{ Steps, Checkpoints, Recoveries, Isolations int }

// Run simulates one run. It returns an error for the first violation of an invariant, with the end of the log.
func Run(p Plan) (Stats, error) {
	w := newWorld(p)
	defer w.Stop()
	for w.err == nil && !w.settled() {
		w.step()
	}
	return w.stats, w.Explain(p.Seed, w.err)
}

type world struct {
	timeline.Timeline
	plan  Plan
	rng   *rand.Rand
	now   time.Duration
	err   error
	stats Stats

	nodes       []*node
	leader      *leader // nil: none leads
	spec        spec.Spec
	cluster     store.Cluster // as in etcd
	checkpoints []*checkpoint // as in the repository, oldest first
	commands    []Fault       // of the operator, which wait for the leader
	lasts       map[hit]time.Duration
	calmFrom    time.Duration // when the last fault has ended
	truth       truth
}

// hit is a fault that lasts. node is nil for faults that concern everybody.
type hit struct {
	kind Kind
	node *node
}

func (w *world) has(k Kind, n *node) bool { return w.now < w.lasts[hit{k, n}] }

type checkpoint struct {
	epoch  uint64
	parent *checkpoint // the one before it in the same run of the guests; nil: none
	intact bool
}

var guestNames = []string{"a", "b"}

func newWorld(p Plan) *world {
	w := &world{plan: p, rng: rand.New(rand.NewPCG(p.Seed, 2)), lasts: map[hit]time.Duration{}}
	w.spec = spec.Spec{Networks: []spec.Network{{Name: "lan", Bridge: "office"}}, Policies: p.Policies}
	w.cluster = store.Cluster{Name: "c", Epoch: 1}
	for i := range p.Nodes {
		n := &node{w: w, name: fmt.Sprint("n", i+1), clock: w.newClock()}
		w.nodes = append(w.nodes, n)
		w.Spawn(n.heartbeats)
	}
	w.cluster.Replace(store.Successor{Epoch: 1, Assignments: place(w.nodes), Fencing: p.Policies.Fencing()}, time.Time{})
	w.cluster.Raised(false, time.Time{})
	w.cluster.State = api.ClusterState_CLUSTER_STATE_RUNNING
	for _, n := range w.nodes {
		n.renew(lease{begun: n.clock.read()})
		n.create(w.cluster)
		n.release(1)
		n.registered = n.describe()
	}
	w.elect()
	for _, f := range p.Faults {
		w.calmFrom = max(w.calmFrom, f.At+f.For)
		w.After(f.At, func() { w.strike(f) })
	}
	return w
}

// place spreads the guests over some nodes.
func place(nodes []*node) map[string]string {
	where := map[string]string{}
	for i, name := range guestNames {
		where[name] = nodes[i%len(nodes)].name
	}
	return where
}

func (w *world) strike(f Fault) {
	n := w.nodes[f.Node]
	w.Logf("fault: %s (%s, for %s)", f.Kind, n.name, f.For)
	last := func(n *node) { w.lasts[hit{f.Kind, n}] = max(w.lasts[hit{f.Kind, n}], w.now+f.For) }
	switch f.Kind {
	case CutOff, Deaf, SlowNetwork:
		last(n)
	case PowerLoss:
		last(n)
		n.powerOff()
	case LeaderLoss:
		last(nil)
		w.leader = nil
		w.After(f.For, w.elect)
	case GuestExit:
		n.endGuest(api.GuestEnding_GUEST_ENDING_UNSPECIFIED)
	case GuestPanic:
		n.endGuest(api.GuestEnding_GUEST_ENDING_PANICKED)
	case GuestOff:
		n.endGuest(api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	case Rollback, Stop, ChangeFence:
		w.commands = append(w.commands, f)
	default:
		last(nil)
	}
}

// some returns a random time up to most.
func (w *world) some(most time.Duration) time.Duration {
	return 1 + time.Duration(w.rng.Int64N(int64(most)))
}

// clock is a monotonic clock. Two of them differ in speed by at most 1.9 %.
type clock struct {
	w     *world
	speed float64
}

func (w *world) newClock() clock { return clock{w, pick(w.rng, 0.9905, 1, 1.0095)} }

// read returns the clock's time, which is far from zero.
func (c clock) read() time.Duration { return time.Hour + time.Duration(float64(c.w.now)*c.speed) }

// real returns how long a duration of this clock really takes.
func (c clock) real(d time.Duration) time.Duration { return time.Duration(float64(d)/c.speed) + 2 }

type sleeper = timeline.Sleeper

// step runs the next process, and checks the invariants.
func (w *world) step() {
	w.now = w.Next()
	w.Step()
	w.stats.Steps++
	w.checkFenced()
}
