// Package tiers simulates the transient checkpoints of a cluster, down to the pages of its guests. Rounds, drains,
// deletions, heartbeats and restarts overlap, while nodes, leaders, etcd and the repository fail.
//
// The ledger, the shelves and the choice of partners are those that ship, in protocol/tier, and so is the cluster's
// record. The steps between them do I/O in the product, so this package has its own version of them. It follows
// protocol/TIERS.md, which also lists the invariants. A cut is one step here; package roundsim looks into it.
package tiers

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"fermata/coordinator/store"
	"fermata/experiments/sim/timeline"
	"fermata/protocol/api"
	"fermata/protocol/tier"
)

const (
	clusterName = "c"

	hop        = 10 * time.Millisecond // the longest usual delay of a message or a write
	roundEvery = 80 * time.Millisecond
	heartbeat  = 300 * time.Millisecond
	patience   = 20 * time.Second // for all that must happen once the faults are over
)

// Stats counts what has happened in a run.
type Stats struct {
	Steps, Transient, Direct, Drains int
	DuringHang                       int // transient checkpoints
	FromTier, FromStable             int // restarts
}

// Run simulates one run. It returns an error for the first violation of an invariant, with the end of the log.
func Run(p Plan) (Stats, error) {
	w := newWorld(p)
	defer w.Stop()
	for ; w.err == nil && !w.done; w.stats.Steps++ {
		w.now = w.Next()
		w.Step()
		w.checkLedger()
	}
	return w.stats, w.Explain(p.Seed, w.err)
}

type world struct {
	timeline.Timeline
	plan  Plan
	rng   *rand.Rand
	now   time.Duration
	sleep func(time.Duration) // of the process that runs
	stats Stats
	err   error
	done  bool

	nodes    []*node
	leader   *leader           // nil: none leads
	cluster  store.Cluster     // as in etcd
	stable   map[uint64]memory // the repository, by epoch
	guests   guests
	commands []Kind // of the operator, which wait for the leader
	lasts    map[Kind]time.Duration
	strikes  int
	truth    truth
}

func newWorld(p Plan) *world {
	w := &world{
		plan: p, rng: rand.New(rand.NewPCG(p.Seed, 2)), stable: map[uint64]memory{}, lasts: map[Kind]time.Duration{},
		cluster: store.Cluster{Name: clusterName, State: api.ClusterState_CLUSTER_STATE_STOPPED},
		truth:   truth{cuts: map[uint64]*cut{}},
	}
	for i := range p.Nodes {
		n := &node{w: w, Node: tier.Node{Name: fmt.Sprint("n", i+1), Group: fmt.Sprint("rack", i%p.Groups)}}
		n.wipe()
		w.nodes = append(w.nodes, n)
		w.every(heartbeat, always, n.register)
	}
	w.every(p.WriteEvery, always, func() { w.guests.write(w.rng) })
	w.elect()
	var calm time.Duration
	for _, f := range p.Faults {
		calm = max(calm, f.At+f.For)
		w.After(f.At, func() { w.strike(f) })
	}
	w.After(calm, func() { w.spawn(always, w.checkProgress) })
	return w
}

func (w *world) has(k Kind) bool { return w.now < w.lasts[k] }

func (w *world) strike(f Fault) {
	hit := w.nodes[f.Node]
	w.Logf("fault: %s (%s, for %s)", f.Kind, hit.Name, f.For)
	w.strikes++
	w.lasts[f.Kind] = max(w.lasts[f.Kind], w.now+f.For)
	switch f.Kind {
	case NodeLoss, GroupLoss:
		for _, n := range w.nodes {
			if n == hit || f.Kind == GroupLoss && n.Group == hit.Group {
				n.wipe()
				n.silence(f.For)
			}
		}
	case CutOff:
		hit.silence(f.For)
	case AgentRestart:
		hit.restartAgent()
	case Damage:
		w.damage(hit, hit)
	case BadMemory:
		w.damage(hit, w.nodes...)
	case LeaderLoss:
		w.leader = nil
		w.After(f.For, w.elect)
	case Crash:
		w.guests.run = false
	case Checkpoint, Rollback, Delete:
		w.commands = append(w.commands, f.Kind)
	}
}

// damage spoils some copies of one of a node's packs. Bad memory may crash the guests, too.
func (w *world) damage(of *node, on ...*node) {
	w.guests.run = w.guests.run && w.rng.IntN(2) == 0
	p := anyOf(w.rng, slices.Sorted(maps.Keys(of.files)))
	for _, n := range on {
		if n.files[p] {
			n.files[p], n.spoilt[p] = false, true
		}
	}
}

// anyOf returns a random element, or zero if there is none.
func anyOf[T any](rng *rand.Rand, all []T) (one T) {
	if len(all) > 0 {
		one = all[rng.IntN(len(all))]
	}
	return one
}

func (w *world) nodesThat(are func(*node) bool) []*node {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return !are(n) })
}

func (w *world) node(name string) *node {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.Name == name })]
}

func (w *world) stableEpochs() []uint64 { return slices.Sorted(maps.Keys(w.stable)) }

// useRepository takes as long as an access to the repository.
func (w *world) useRepository() {
	for w.pause(5 * hop); w.has(Hang); {
		w.sleep(w.lasts[Hang] - w.now)
	}
}
