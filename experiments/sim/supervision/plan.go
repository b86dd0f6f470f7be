package supervision

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/spec"
	"fermata/experiments/sim/timeline"
)

// Plan determines a run.
type Plan struct {
	Seed     uint64 // of delays and clocks
	Nodes    int
	Lease    time.Duration
	Policies spec.Policies
	Faults   []Fault
}

// Fault is something that happens to the cluster. Node and For do not matter for all kinds.
type Fault struct {
	At, For time.Duration
	Kind    Kind
	Node    int
}

// Kind is a kind of fault.
type Kind string

// The kinds. A fault of a guest hits the first one on its node.
const (
	CutOff      Kind = "node is cut off"
	Deaf        Kind = "node registers, but gets no calls"
	SlowNetwork Kind = "registrations of a node take seconds"
	PowerLoss   Kind = "node is off"
	LeaderLoss  Kind = "no coordinator leads"
	EtcdDown    Kind = "etcd is down"
	GuestExit   Kind = "guest exits"
	GuestPanic  Kind = "guest panics"
	GuestOff    Kind = "guest powers off"
	Poison      Kind = "guests crash after each restart"
	SlowDisk    Kind = "the repository is slow"
	FullDisk    Kind = "the repository is full"
	LyingDisk   Kind = "the repository damages new checkpoints"
	Rollback    Kind = "operator returns to an old checkpoint"
	Stop        Kind = "operator stops the cluster"
	ChangeFence Kind = "operator changes the fencing policy"
)

var kinds = []Kind{
	CutOff, Deaf, SlowNetwork, PowerLoss, LeaderLoss, EtcdDown, GuestExit, GuestPanic, GuestOff, Poison,
	SlowDisk, FullDisk, LyingDisk, Rollback, Stop, ChangeFence,
}

var fences = []spec.Fence{"", "isolate", "end", "off"}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// Storm returns a plan with random faults. They come in bursts, because most defects need several at once.
func Storm(seed uint64) Plan {
	rng := rand.New(rand.NewPCG(seed, 1))
	lease := pick(rng, 2*time.Second, 10*time.Second, time.Minute)
	leases := func(most float64) time.Duration {
		return time.Duration(rng.Float64() * most * float64(lease)).Round(time.Millisecond)
	}
	p := Plan{Seed: seed, Nodes: 2 + rng.IntN(3), Lease: lease, Policies: spec.Policies{
		Checkpoint: spec.Schedule{Every: spec.Interval(2*lease + leases(4))},
		Fence:      pick(rng, fences...),
		Recovery: spec.Recovery{
			Mode:     pick(rng, spec.RecoverAuto, spec.RecoverAuto, spec.RecoverAuto, spec.RecoverAuto, spec.RecoverAsk, spec.RecoverNever),
			On:       pick(rng, spec.AllCauses, spec.AllCauses, spec.AllCauses, spec.NodeLost|spec.GuestPanicked),
			Attempts: 2 + rng.IntN(4), BackOff: pick(rng, 100*time.Millisecond, 2*lease), ResetAfter: 3 * lease,
		},
	}}
	some := slices.DeleteFunc(slices.Clone(kinds), func(Kind) bool { return rng.IntN(2) == 0 })
	some = append(some, pick(rng, CutOff, Deaf))
	for range 1 + rng.IntN(4) {
		at, width := lease+leases(20), pick(rng, 3.0, 1.0)
		for range 1 + rng.IntN(8) {
			p.Faults = append(p.Faults, Fault{At: at + leases(width), For: leases(pick(rng, 1.5, 6)), Kind: pick(rng, some...), Node: rng.IntN(p.Nodes)})
		}
	}
	slices.SortStableFunc(p.Faults, func(a, b Fault) int { return int(a.At - b.At) })
	return p
}

// Shrink returns a plan that still fails, and from which no fault can be removed.
//
// Preconditions: the run of p fails.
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
	lines := []string{fmt.Sprintf("%d nodes, lease %s, fence %s, recovery %+v", p.Nodes, p.Lease, p.Policies.Fencing(), p.Policies.Recovery)}
	for _, f := range p.Faults {
		lines = append(lines, fmt.Sprintf("at %s: %s (n%d, for %s)", f.At, f.Kind, f.Node+1, f.For))
	}
	return strings.Join(lines, "\n")
}
