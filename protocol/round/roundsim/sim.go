// Package roundsim runs checkpoint rounds in a simulated cluster. The cluster has
// coordinators that replace each other, node agents, guests that exchange frames,
// etcd and a repository. Its network loses, duplicates and reorders calls, and
// processes crash between any two steps. The logic of the rounds is not simulated:
// roundsim drives the real state machines of package round.
//
// The Config determines a run completely. After every step, a Checker checks the
// numbered invariants of PROTOCOL.md. The first violation ends the run.
package roundsim

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"strings"

	"fermata/protocol/round"
)

// Config determines a run. All probabilities are per mille.
type Config struct {
	Seed         uint64
	Nodes        int
	Coordinators int
	Rounds       int  // largest number of rounds
	Chaos        Time // how long faults happen

	CallLoss, CallDouble    int // per message: it is lost, it arrives twice
	LinkBreak               int // per frame or marker between nodes
	Partition               int // every 10 time units: a random node is cut off from everybody
	MemberCrash, LeadCrash  int // every 10 time units, for a random node or coordinator
	Election, Cancellation  int // every 10 time units
	StepFailure             int // per action
	StoreLoss, JournalBreak int // per write: the repository's answer is lost, the journal is not written
	SlowStep                int // per action: it takes longer than the pause budget
	Final                   int // per round: it is a final one

	Kernel             bool // frames take the transport kernel
	WireLoss, WireLate int  // per frame of that transport
}

// Storm returns a Config with random faults of many kinds. The seed determines it.
func Storm(seed uint64) Config {
	rng := rand.New(rand.NewPCG(seed, 1))
	some := func(most int) int { // often 0, so that each kind of fault also happens alone
		if rng.IntN(2) == 0 {
			return 0
		}
		return rng.IntN(most + 1)
	}
	return Config{
		Seed: seed, Nodes: 1 + rng.IntN(4), Coordinators: 1 + rng.IntN(3), Rounds: 2 + rng.IntN(4), Chaos: 3000,
		CallLoss: some(200), CallDouble: some(200), LinkBreak: some(15),
		MemberCrash: some(8), LeadCrash: some(6), Election: some(6), Cancellation: some(4),
		StepFailure: some(30), StoreLoss: some(900), JournalBreak: some(200), SlowStep: some(30), Partition: some(8),
		Final:  some(700),
		Kernel: seed%4 == 3, WireLoss: some(50), WireLate: some(100),
	}
}

// Calm returns a Config without faults.
func Calm(seed uint64, nodes int) Config {
	return Config{Seed: seed, Nodes: nodes, Coordinators: 1, Rounds: 3, Chaos: 3000}
}

// Time is simulated time.
type Time int64

// Durations. As in reality, a tick is longer than most steps, and the pause budget is
// long enough for a cut without faults.
const (
	tick         Time = 10
	pauseTicks        = 12
	skewTicks         = 15
	stayTicks         = 20
	patience     Time = 60 // how long early frames wait; shorter than in reality, so that it sometimes ends
	silenceTicks      = 200
	callTimeout  Time = 60
	restartAfter Time = 50
	healedFor    Time = 60000 // after the last fault, every round must end within this time
)

var budgets = round.Budgets{Prepare: 30, Cut: 40, Persist: 60, Decide: 30, Finish: 30}

// Stats counts the events of a run, so that a test can check that every kind of event
// has happened.
type Stats struct {
	Steps, Committed, Aborted, Undecided, Recovered, Fenced     int
	SelfResumed, MemberCrashes, LeadCrashes, Refused, Contended int
	FramesRecorded, JournalBreaks, BarrierCuts, CommitsFollowed int
	ColouredCuts, EarlyFrames, PatienceEnds, Orphans            int
	AbortsStored, SettledCommits, SettledAborts, Partitions     int
	Stays, Prolonged, Woken, RanOn, CommittedStays              int
	FramesAwaited, FramesMissing, LateCuts                      int
}

// Add adds o to s.
func (s *Stats) Add(o Stats) {
	s.Steps += o.Steps
	s.Committed += o.Committed
	s.Aborted += o.Aborted
	s.Undecided += o.Undecided
	s.Recovered += o.Recovered
	s.Fenced += o.Fenced
	s.SelfResumed += o.SelfResumed
	s.MemberCrashes += o.MemberCrashes
	s.LeadCrashes += o.LeadCrashes
	s.Refused += o.Refused
	s.Contended += o.Contended
	s.FramesRecorded += o.FramesRecorded
	s.JournalBreaks += o.JournalBreaks
	s.BarrierCuts += o.BarrierCuts
	s.CommitsFollowed += o.CommitsFollowed
	s.ColouredCuts += o.ColouredCuts
	s.EarlyFrames += o.EarlyFrames
	s.PatienceEnds += o.PatienceEnds
	s.Orphans += o.Orphans
	s.AbortsStored += o.AbortsStored
	s.SettledCommits += o.SettledCommits
	s.SettledAborts += o.SettledAborts
	s.Partitions += o.Partitions
	s.Stays += o.Stays
	s.Prolonged += o.Prolonged
	s.Woken += o.Woken
	s.RanOn += o.RanOn
	s.CommittedStays += o.CommittedStays
	s.FramesAwaited += o.FramesAwaited
	s.FramesMissing += o.FramesMissing
	s.LateCuts += o.LateCuts
}

// Run simulates one run. It returns an error for the first violation of an invariant, with the
// end of the log.
func Run(cfg Config) (Stats, error) {
	w := newWorld(cfg)
	for w.err == nil && w.step() {
	}
	if w.err == nil {
		w.checkEnd()
	}
	if w.err != nil {
		return w.stats, fmt.Errorf("seed %d, time %d: %w\n%s", cfg.Seed, w.now, w.err, w.tail())
	}
	return w.stats, nil
}

// Shrink returns a Config with fewer nodes and faults whose run still fails.
//
// Preconditions: the run of cfg fails.
func Shrink(cfg Config) Config {
	knobs := []*int{
		&cfg.CallLoss, &cfg.CallDouble, &cfg.LinkBreak, &cfg.Partition, &cfg.MemberCrash, &cfg.LeadCrash, &cfg.Election, &cfg.Cancellation,
		&cfg.StepFailure, &cfg.StoreLoss, &cfg.JournalBreak, &cfg.SlowStep, &cfg.Final, &cfg.WireLoss, &cfg.WireLate,
	}
	// lower sets a knob to a value, unless the run then succeeds.
	lower := func(knob *int, to int) bool {
		was := *knob
		if *knob = to; to < was {
			if _, err := Run(cfg); err != nil {
				return true
			}
		}
		*knob = was
		return false
	}
	for _, knob := range knobs {
		lower(knob, 0)
	}
	for _, knob := range []*int{&cfg.Rounds, &cfg.Nodes, &cfg.Coordinators} {
		for to := 1; to < *knob && !lower(knob, to); to++ {
		}
	}
	return cfg
}

type world struct {
	cfg   Config
	rng   *rand.Rand
	now   Time
	queue happenings
	seq   int
	calm  bool // the chaos is over
	err   error
	log   []string
	stats Stats

	names []round.NodeID
	nodes map[round.NodeID]*node
	leads []*coordinator
	links map[linkID]*link
	etcd  etcd
	repo  repository
	check *Checker
}

func newWorld(cfg Config) *world {
	w := &world{
		cfg: cfg, rng: rand.New(rand.NewPCG(cfg.Seed, 2)),
		nodes: make(map[round.NodeID]*node), links: make(map[linkID]*link),
		repo: repository{outcomes: make(map[round.Epoch]round.Outcome)}, check: NewChecker(),
	}
	w.etcd.w = w
	for i := range cfg.Nodes {
		w.names = append(w.names, round.NodeID(fmt.Sprintf("n%d", i+1)))
	}
	for _, from := range w.names {
		n := newNode(w, from)
		w.nodes[from] = n
		for _, to := range w.names {
			if from != to {
				w.links[linkID{from, to}] = &link{wire: wire{spoilt: map[int]bool{}}}
			}
		}
	}
	for i := range cfg.Coordinators {
		w.leads = append(w.leads, &coordinator{w: w, name: fmt.Sprintf("c%d", i+1), up: true})
	}
	for _, id := range w.names {
		w.nodes[id].boot()
		w.traffic(id)
	}
	w.elect()
	w.mishaps()
	w.after(cfg.Chaos, w.heal)
	return w
}

// step carries out the next event and checks the invariants. It returns false when the run ends.
func (w *world) step() bool {
	if w.queue.Len() == 0 || w.calm && (w.quiet() || w.now > w.cfg.Chaos+healedFor) {
		return false
	}
	h := heap.Pop(&w.queue).(happening)
	w.now = h.at
	w.stats.Steps++
	h.do()
	if w.err == nil {
		w.fail(w.check.Err())
	}
	if w.err == nil {
		w.fail(w.checkPauses())
	}
	return w.err == nil
}

// heal ends all faults: it starts every process, and no message is lost from now on.
func (w *world) heal() {
	w.calm = true
	w.logf("the storm is over")
	for _, id := range w.names {
		w.nodes[id].boot()
	}
	for _, c := range w.leads {
		c.up = true
	}
	w.elect()
}

// quiet reports whether every round is over and settled, and every guest runs.
func (w *world) quiet() bool {
	for _, id := range w.names {
		if n := w.nodes[id]; !n.up || n.guest.stopped || n.guest.gated || len(n.guest.held) > 0 {
			return false
		}
	}
	return w.etcd.inFlight == nil && len(w.etcd.aside) == 0 && w.leader() != nil && w.leader().lead == nil
}

// checkEnd checks invariant I14: after the faults stop, every round ends and is settled, and
// every guest runs.
func (w *world) checkEnd() {
	if !w.quiet() {
		w.fail(fmt.Errorf("I14: long after the last fault, a round is unsettled or a guest does not run: in flight %+v, set aside %+v", w.etcd.inFlight, w.etcd.aside))
	}
}

// mishaps causes random crashes, partitions, elections and cancellations, every 10 time units.
func (w *world) mishaps() {
	if w.calm {
		return
	}
	if w.chance(w.cfg.MemberCrash) {
		w.nodes[w.names[w.rng.IntN(len(w.names))]].crash()
	}
	if w.chance(w.cfg.Partition) {
		n := w.nodes[w.names[w.rng.IntN(len(w.names))]]
		n.cutOffUntil = min(w.now+w.some(400), w.cfg.Chaos)
		w.stats.Partitions++
		w.logf("%s is cut off until %d", n.name, n.cutOffUntil)
	}
	if w.chance(w.cfg.LeadCrash) {
		w.leads[w.rng.IntN(len(w.leads))].crash()
	}
	if w.chance(w.cfg.Election) {
		w.elect()
	}
	if c := w.leads[w.rng.IntN(len(w.leads))]; w.chance(w.cfg.Cancellation) {
		c.cancel()
	}
	w.after(10, w.mishaps)
}

func (w *world) chance(perMille int) bool {
	return !w.calm && perMille > 0 && w.rng.IntN(1000) < perMille
}

// some returns a random time between 1 and most.
func (w *world) some(most Time) Time { return 1 + Time(w.rng.Int64N(int64(most))) }

func (w *world) after(d Time, do func()) {
	w.seq++
	heap.Push(&w.queue, happening{at: w.now + d, seq: w.seq, do: do})
}

func (w *world) fail(err error) {
	if w.err == nil && err != nil {
		w.err = err
	}
}

func (w *world) logf(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%6d ", w.now)+fmt.Sprintf(format, args...))
	if len(w.log) > 2000 {
		w.log = append(w.log[:0], w.log[1000:]...)
	}
}

func (w *world) tail() string {
	return strings.Join(w.log[max(0, len(w.log)-80):], "\n")
}

type happening struct {
	at  Time
	seq int // order of events at the same time
	do  func()
}

type happenings []happening

func (h happenings) Len() int { return len(h) }
func (h happenings) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].seq < h[j].seq
}
func (h happenings) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *happenings) Push(x any)   { *h = append(*h, x.(happening)) }
func (h *happenings) Pop() any {
	old := *h
	last := old[len(old)-1]
	*h = old[:len(old)-1]
	return last
}
