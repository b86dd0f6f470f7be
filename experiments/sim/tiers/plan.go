package tiers

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"fermata/experiments/sim/timeline"
)

// Plan determines a run.
type Plan struct {
	Seed       uint64 // of delays, placements and what the guests write
	Nodes      int
	Groups     int           // failure groups
	Room       int           // packs in a tier
	WriteEvery time.Duration // at most
	DrainEvery time.Duration
	Faults     []Fault
}

// Fault is something that happens to the cluster. Node and For do not matter for all kinds.
type Fault struct {
	At, For time.Duration
	Kind    Kind
	Node    int
}

// Kind is a kind of fault.
type Kind string

// The kinds.
const (
	NodeLoss     Kind = "node dies with its tier"
	GroupLoss    Kind = "failure group dies with its tiers"
	CutOff       Kind = "node does not answer"
	AgentRestart Kind = "agent restarts"
	Damage       Kind = "one copy of a pack is damaged"
	BadMemory    Kind = "all copies of a pack are damaged"
	LeaderLoss   Kind = "no coordinator leads"
	SlowEtcd     Kind = "commits reach etcd late, and get no answer"
	Hang         Kind = "the repository hangs"
	Unheard      Kind = "commits in the repository get no answer"
	Crash        Kind = "guests crash"
	Checkpoint   Kind = "operator takes a stable checkpoint"
	Rollback     Kind = "operator returns to an old checkpoint"
	Delete       Kind = "operator deletes a stable checkpoint"
	Stop         Kind = "operator stops the cluster, and restarts it later"
)

var kinds = []Kind{
	NodeLoss, GroupLoss, CutOff, AgentRestart, Damage, BadMemory, LeaderLoss, SlowEtcd, Hang, Unheard, Crash,
	Checkpoint, Rollback, Delete, Stop,
}

// Storm returns a plan with bursts of a few kinds of faults, so that these meet each other.
func Storm(seed uint64) Plan {
	rng := rand.New(rand.NewPCG(seed, 1))
	upTo := func(ms int) time.Duration { return time.Duration(1+rng.IntN(ms)) * time.Millisecond }
	p := Plan{
		Seed: seed, Nodes: 2 + rng.IntN(4), Groups: 2 + rng.IntN(3), Room: 8 << rng.IntN(4),
		WriteEvery: roundEvery/4 + upTo(100), DrainEvery: roundEvery + upTo(1000),
	}
	some := rng.Perm(len(kinds))[:2+rng.IntN(5)]
	for range 1 + rng.IntN(4) {
		at := upTo(5000)
		for range 1 + rng.IntN(8) {
			kind := kinds[some[rng.IntN(len(some))]]
			p.Faults = append(p.Faults, Fault{At: at + upTo(800), For: upTo(1500), Kind: kind, Node: rng.IntN(p.Nodes)})
		}
	}
	slices.SortStableFunc(p.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	return p
}

// Shrink removes the faults that the failing run of p does not need.
func Shrink(p Plan) Plan {
	p.Faults = timeline.Shrink(p.Faults, func(fewer []Fault) bool {
		p.Faults = fewer
		_, err := Run(p)
		return err != nil
	})
	return p
}

// String has a line for each fault.
func (p Plan) String() string {
	lines := []string{fmt.Sprintf("%d nodes in %d groups, room for %d packs, a drain every %s",
		p.Nodes, min(p.Groups, p.Nodes), p.Room, p.DrainEvery)}
	for _, f := range p.Faults {
		lines = append(lines, fmt.Sprintf("at %s: %s (n%d, for %s)", f.At, f.Kind, f.Node+1, f.For))
	}
	return strings.Join(lines, "\n")
}
