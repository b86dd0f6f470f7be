//go:build !race

// The explorer has only one goroutine, so the race detector could find nothing.

package cut_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/cut"
)

// TestExplorer_EveryCutIsConsistent tries every interleaving of frames, markers and cuts in
// a small cluster.
func TestExplorer_EveryCutIsConsistent(t *testing.T) {
	x := explorer{seen: map[state]bool{}}
	if err := x.visit(state{}); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d states: %+v", len(x.seen), x.report)
	if r := x.report; r.cuts == 0 || r.early == 0 || r.inCut == 0 || r.refused == 0 || r.kept == 0 {
		t.Errorf("%+v: if one of these never happens, the test proves nothing", r)
	}
}

// The cluster has three guests on two nodes, which are joined by a link in each direction.
// Frames go to a neighbour on the same node, and over both links.
var (
	nodeOf = [3]int{0, 0, 1}
	frames = [5]struct{ from, to int }{{0, 2}, {0, 1}, {1, 2}, {2, 0}, {2, 1}} // each guest sends its frames in this order
)

// struck is the guest whose frames an injected fault keeps. It lets them go at any time, or never.
const struck = 0

// epoch is the epoch of the open cut. All guests begin in the previous epoch.
const epoch = 2

// frame identifies a frame in flight: it is 1 plus the index in frames. The bit newer is set if
// the sender had passed its point. The value 0 is a marker.
type frame uint8

const newer frame = 1 << 7

func (f frame) index() int { return int(f&^newer) - 1 }

func (f frame) colour() uint64 {
	if f&newer != 0 {
		return epoch
	}
	return epoch - 1
}

// queue contains frames in order. Unused places are zero, so that queues with the same frames
// compare equal.
type queue struct {
	n  uint8
	at [len(frames) + 1]frame
}

func (q *queue) all() []frame { return q.at[:q.n] }

func (q *queue) push(f frame) {
	q.at[q.n] = f
	q.n++
}

func (q *queue) remove(i int) frame {
	f := q.at[i]
	copy(q.at[i:], q.at[i+1:])
	q.n--
	q.at[q.n] = 0
	return f
}

// stage is a stage in the cut of a guest.
type stage uint8

const (
	before  stage = iota // runs and has not passed its point
	gated                // runs, but its gate is closed
	stopped              // stopped before its point
	pointed              // stopped after its point
	after                // runs again, after its point
)

type guest struct {
	stage    stage
	sent     uint8 // frames sent so far; bit i stands for frames[i]
	sentCut  uint8 // value of sent at the guest's point
	kept     queue // frames that an injected fault keeps
	waiting  queue // frames at the guest's port
	received queue // frames received before the point, which are in the image
	recorded queue // frames recorded as channel state
}

// colour is the epoch of the last cut that the guest has passed.
func (g *guest) colour() uint64 {
	if g.stage >= pointed {
		return epoch
	}
	return epoch - 1
}

func (g *guest) judge(f frame) cut.Verdict { return cut.Judge(epoch, g.colour(), f.colour()) }

// early returns the index of the first frame that waits for the guest's point, or -1.
func (g *guest) early() int {
	return slices.IndexFunc(g.waiting.all(), func(f frame) bool { return g.judge(f) == cut.Wait })
}

// isRefused reports whether the guest can no longer be cut.
func (g *guest) isRefused() bool {
	var newest uint64
	for _, f := range g.received.all() {
		newest = max(newest, f.colour())
	}
	return g.stage < pointed && cut.Orphan(epoch, newest)
}

func (g *guest) record(f frame) {
	if g.judge(f) == cut.Record {
		g.recorded.push(f)
	}
}

// receive gives the waiting frame with index i to the guest.
func (g *guest) receive(i int) {
	if f := g.waiting.remove(i); g.stage == before {
		g.received.push(f)
	}
}

// state is the state of the whole cluster. The arrays have one element for each node.
type state struct {
	guests [len(nodeOf)]guest
	links  [2]queue // link from this node to the other
	marked [2]bool  // the node has sent its marker
	heard  [2]bool  // the node has received the other's marker
	ended  [2]bool  // the node's record is complete
}

// enqueue delivers a frame to its receiver's port.
func (s *state) enqueue(f frame) {
	to := frames[f.index()].to
	if !s.ended[nodeOf[to]] {
		s.guests[to].record(f)
	}
	if to == struck {
		s.guests[to].kept.push(f)
	} else {
		s.guests[to].waiting.push(f)
	}
}

// step is a step of guest or node i. If take is possible in the present state, it changes the
// state and returns true.
type step struct {
	name string
	take func(s *state, i int) bool
}

var guestSteps = []step{
	{"guest %d sends a frame", func(s *state, i int) bool {
		g := &s.guests[i]
		next := slices.IndexFunc(frames[:], func(f struct{ from, to int }) bool { return f.from == i })
		for next < len(frames) && g.sent&(1<<next) != 0 {
			next++
		}
		if next == len(frames) || frames[next].from != i || g.stage == stopped || g.stage == pointed {
			return false
		}
		g.sent |= 1 << next
		f := frame(next + 1)
		if g.colour() == epoch {
			f |= newer
		}
		if nodeOf[frames[next].to] == nodeOf[i] {
			s.enqueue(f)
		} else {
			s.links[nodeOf[i]].push(f)
		}
		return true
	}},
	{"guest %d receives a frame", func(s *state, i int) bool {
		g := &s.guests[i]
		next := slices.IndexFunc(g.waiting.all(), func(f frame) bool { return g.judge(f) != cut.Wait })
		if next < 0 || g.stage != before && g.stage != after {
			return false
		}
		g.receive(next)
		return true
	}},
	{"guest %d receives a frame that has waited too long", func(s *state, i int) bool {
		g := &s.guests[i]
		next := g.early()
		if next < 0 || g.stage != before {
			return false
		}
		g.receive(next)
		return true
	}},
	{"a fault lets a frame for guest %d go", func(s *state, i int) bool {
		g := &s.guests[i]
		if g.kept.n == 0 {
			return false
		}
		g.waiting.push(g.kept.remove(0))
		return true
	}},
	{"guest %d enters the next stage of its cut", func(s *state, i int) bool {
		g := &s.guests[i]
		if g.stage == after {
			return false
		}
		g.stage++
		if g.stage == pointed {
			g.sentCut = g.sent
			for _, f := range slices.Concat(g.waiting.all(), g.kept.all()) {
				g.record(f)
			}
		}
		return true
	}},
}

var nodeSteps = []step{
	{"the next frame or marker from node %d arrives", func(s *state, n int) bool {
		if s.links[n].n == 0 {
			return false
		}
		if f := s.links[n].remove(0); f != 0 {
			s.enqueue(f)
		} else {
			s.heard[1-n] = true
		}
		return true
	}},
	{"node %d sends its marker", func(s *state, n int) bool {
		for i := range s.guests {
			if s.marked[n] || nodeOf[i] == n && !cut.Silent(epoch, s.guests[i].colour()) {
				return false
			}
		}
		s.marked[n] = true
		s.links[n].push(0)
		return true
	}},
	{"node %d completes its record", func(s *state, n int) bool {
		var marker uint64
		if s.heard[n] {
			marker = epoch
		}
		for i := range s.guests {
			if nodeOf[i] == n && s.guests[i].stage < pointed {
				return false // has no image yet
			}
		}
		if s.ended[n] || !s.marked[n] || !cut.Closed(epoch, marker) {
			return false
		}
		s.ended[n] = true
		return true
	}},
}

// explorer visits every state that the cluster can reach. Only the stages of a guest's cut have
// a fixed order.
type explorer struct {
	seen   map[state]bool
	path   []taken // steps that led to the present state
	report report
}

type taken struct {
	step string
	i    int
}

// report counts the states that the explorer has seen.
type report struct {
	cuts    int // final states: all guests have passed their points, and all records are complete
	early   int // states in which a frame waits for its receiver's point
	inCut   int // final states with recorded frames
	kept    int // final states in which a fault still keeps a frame
	refused int // states in which a guest can no longer be cut
}

// visit explores s and all states that can follow it. It returns an error that describes the
// first inconsistent cut and the steps that led to it.
func (x *explorer) visit(s state) error {
	if x.seen[s] {
		return nil
	}
	x.seen[s] = true
	if s.ended[0] && s.ended[1] {
		x.report.cuts++
		return x.check(&s)
	}
	early := false
	for i := range s.guests {
		if s.guests[i].isRefused() {
			x.report.refused++
			return nil // the round aborts
		}
		early = early || s.guests[i].early() >= 0
	}
	if early {
		x.report.early++
	}
	for i := range s.guests {
		if err := x.follow(&s, guestSteps, i); err != nil {
			return err
		}
	}
	for n := range s.links {
		if err := x.follow(&s, nodeSteps, n); err != nil {
			return err
		}
	}
	return nil
}

// follow visits the states that one step of guest or node i leads to.
func (x *explorer) follow(s *state, steps []step, i int) error {
	for _, step := range steps {
		next := *s
		if !step.take(&next, i) {
			continue
		}
		x.path = append(x.path, taken{step.name, i})
		if err := x.visit(next); err != nil {
			return err
		}
		x.path = x.path[:len(x.path)-1]
	}
	return nil
}

// check checks that a completed cut satisfies invariant I11.
func (x *explorer) check(s *state) error {
	recorded := false
	for dst := range s.guests {
		d := &s.guests[dst]
		recorded = recorded || d.recorded.n > 0
		if d.early() >= 0 {
			return x.wrong("a frame still waits for the point of guest %d, which has passed it", dst)
		}
		for src := range s.guests {
			var due, got []int
			for i, f := range frames {
				if f.from == src && f.to == dst && s.guests[src].sentCut&(1<<i) != 0 {
					due = append(due, i)
				}
			}
			for _, f := range slices.Concat(d.received.all(), d.recorded.all()) {
				if frames[f.index()].from == src {
					got = append(got, f.index())
				}
			}
			if !slices.Equal(due, got) {
				return x.wrong("at its point, guest %d had sent frames %v to guest %d, but the checkpoint has %v", src, due, dst, got)
			}
		}
	}
	if s.guests[struck].kept.n > 0 {
		x.report.kept++
	}
	if recorded {
		x.report.inCut++
	}
	return nil
}

// wrong returns an error with the steps that led to it.
func (x *explorer) wrong(format string, args ...any) error {
	var path strings.Builder
	for _, t := range x.path {
		fmt.Fprintf(&path, "\n"+t.step, t.i)
	}
	return fmt.Errorf(format+":%s", append(args, path.String())...)
}
