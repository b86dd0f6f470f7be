package life

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/fencing"
)

// This file is a small world: one cluster of two guests that reach the outside, three nodes, and a leader. The leader
// takes the steps of packages operation and incarnate in their order, and this package makes all its decisions.

// decisions are the parts of the package into which a test can plant a bug.
type decisions struct {
	apply        func(store.Cluster, Event) (store.Cluster, error)
	unchanged    func(store.Cluster) Precondition
	unfenced     func(store.Cluster, bool) []string
	mayPlanAgain func(store.Cluster) bool
}

func rightDecisions() *decisions { return &decisions{Apply, Unchanged, Unfenced, MayPlanAgain} }

// setting says what kind of cluster a world has.
type setting string

const (
	unfenced setting = "unfenced" // and without a recovery policy
	fenced   setting = "fenced"   // and recovered automatically
	ofAJob   setting = "job"      // like fenced, and it belongs to a batch job
)

var nodeNames = [...]string{"n1", "n2", "n3"}

type node struct {
	silent   bool
	epoch    uint64 // of its guest; 0: it has none
	runs     bool   // the guest was released, and is not fenced
	judged   bool   // an operator has restarted the cluster although this guest may run
	doubtful bool   // as far as the leader can know, a guest may have run here whose end is not confirmed
}

// stage is the next step of an operation.
type stage string

const (
	idle       stage = ""
	destroying stage = "ends the guests"
	stopEnding stage = "records the end of the stop"
	adopting   stage = "takes the raise over"
	touching   stage = "ends the old guests"
	creating   stage = "creates the guests"
	releasing  stage = "releases the guests"
	succeeding stage = "records the success"
	failing    stage = "cleans up"
)

// stored is what the store has of an operation.
type stored struct {
	kind      store.Kind // empty: there is none
	automatic bool
	touched   bool
	from      uint64 // checkpoint
	undo      UndoRaise
}

// memory is what a leader forgets when it is deposed.
type memory struct {
	next     stage
	ran      bool // guests of the latest plan may have been released
	answered [len(nodeNames)]bool
	unended  []string
	seen     *store.Cluster // on which its next decision rests
	drains   bool           // that decision is a drain's
}

type world struct {
	*decisions
	setting setting
	record  store.Cluster
	op      stored
	leader  memory
	nodes   [len(nodeNames)]node
	saved   uint64 // the newest checkpoint
	lost    bool   // it has been deleted
	halted  bool   // the last command of an operator was a stop

	said, breach string // of the latest step
}

var someTime = time.Unix(1, 0)

// newWorld returns a world whose cluster runs, and has a checkpoint.
func newWorld(s setting, d *decisions) world {
	w := world{decisions: d, setting: s, record: New(store.Cluster{Name: "sim"}, store.Job{})}
	if s == ofAJob {
		w.do(BeginAttempt{Job: store.Job{ID: "7", Attempt: 1}})
	}
	for w.raise(false, 0); w.leader.next != idle; {
		w.proceed()
	}
	w.checkpoint()
	return w
}

// do applies an event, and reports whether it has fitted.
func (w *world) do(e Event) bool {
	next, err := w.apply(w.record, e)
	if w.record = next; err != nil {
		w.said = "refused: " + err.Error()
	}
	return err == nil
}

func (w *world) node(name string) *node { return &w.nodes[slices.Index(nodeNames[:], name)] }

func (w *world) anySilent(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return w.node(name).silent })
}

// destroy ends the guests of some nodes, and returns those that do not confirm it.
func (w *world) destroy(names []string) (unended []string) {
	for _, name := range names {
		if n := w.node(name); n.silent {
			unended = append(unended, name)
		} else {
			*n = node{}
		}
	}
	return unended
}

func (w *world) checkpoint() {
	w.record.Epoch++
	w.saved, w.lost = w.record.Epoch, false
}

func (w *world) stop(waits store.Waiting) {
	if w.do(BeginStop{Waits: waits, At: someTime}) {
		w.op, w.leader.next = stored{kind: store.Stop}, destroying
	}
}

// look returns the nodes that answer, those without guests of the cluster first.
func (w *world) look() (usable []string) {
	for i, name := range nodeNames {
		if w.leader.answered[i] = !w.nodes[i].silent; w.leader.answered[i] {
			usable = append(usable, name)
		}
	}
	slices.SortStableFunc(usable, func(a, b string) int { return len(w.record.GuestsOn(a)) - len(w.record.GuestsOn(b)) })
	return usable
}

// raise begins a start or restart, if a node answers.
func (w *world) raise(automatic bool, from uint64) {
	op := stored{kind: store.Restart, automatic: automatic, from: from, undo: Undoing(w.record)}
	if w.leader.ran = false; !w.plan(from) {
		w.said = "no node answers"
		return
	}
	if w.op = op; automatic && w.halted {
		w.breach = "2: the leader restarts a cluster that an operator has stopped"
	}
}

// plan records the next incarnation, and reports whether a node can take it.
func (w *world) plan(from uint64) bool {
	usable := w.look()
	if len(usable) == 0 {
		return false
	}
	w.record.Epoch++
	next := store.Successor{
		Epoch: w.record.Epoch, Checkpoint: from, Fencing: fencing.Isolate,
		Assignments: map[string]string{"a": usable[0], "b": usable[min(1, len(usable)-1)]},
	}
	if w.setting == unfenced {
		next.Fencing = fencing.Off
	}
	w.do(BeginRaise{Next: next, Ran: w.leader.ran, At: someTime})
	w.leader.next, w.leader.ran = touching, false
	return true
}

func (w *world) doubt() {
	for _, name := range w.record.AssignedNodes() {
		w.node(name).doubtful = true
	}
}

func (w *world) asked() (names []string) {
	for i, name := range nodeNames {
		if w.leader.answered[i] {
			names = append(names, name)
		}
	}
	return names
}

func (w *world) end(e Event) {
	if !w.do(e) {
		w.breach = "1: the end of an operation is refused"
	}
	w.op, w.leader = stored{}, memory{seen: w.leader.seen, drains: w.leader.drains}
}

// proceed takes the next step of the operation.
func (w *world) proceed() {
	own, step := w.record.AssignedNodes(), w.leader.next
	w.said = string(step)
	switch step {
	case destroying:
		w.leader.unended, w.leader.next = w.destroy(own), stopEnding
	case stopEnding:
		w.end(FinishStop{Unended: w.leader.unended, Failed: len(w.leader.unended) > 0})
	case adopting:
		w.adopt()
	case touching:
		w.op.touched, w.leader.next = true, creating
		before := w.nodes
		w.destroy(w.asked())
		for i := range w.nodes { // it waits for the leases of the others, and records no confirmation
			w.nodes[i].runs, w.nodes[i].doubtful = w.nodes[i].runs && w.setting == unfenced, before[i].doubtful
		}
	case creating:
		for _, name := range own {
			if n := w.node(name); !n.silent {
				n.epoch = w.record.Since
			}
		}
		w.leader.next = releasing
	case releasing:
		w.release()
	case succeeding:
		for i, n := range w.nodes { // the report of an operator's restart names the guests that may remain
			w.nodes[i].judged = n.judged || n.runs && n.epoch != w.record.Since && !w.op.automatic
		}
		w.end(FinishRaise{Automatic: w.op.automatic, At: someTime})
	case failing:
		w.fail()
	}
	if w.anySilent(own) && (step == touching || step == creating || step == releasing) {
		w.leader.next = failing
	}
}

// release also reaches a silent node, whose answer is then lost.
func (w *world) release() {
	w.leader.ran, w.leader.next = true, succeeding
	w.doubt()
	for i, n := range w.nodes {
		if n.epoch == w.record.Since {
			w.nodes[i].runs = true
		} else if n.runs && !n.judged && w.op.automatic {
			w.breach = "4: a second copy runs beside the guest on " + nodeNames[i]
		}
	}
}

func (w *world) fail() {
	asked := w.asked()
	unended := w.destroy(asked)
	e := FailRaise{Cause: errors.New("a node does not answer"), Ran: w.leader.ran}
	e.Confirmed = slices.DeleteFunc(asked, func(name string) bool { return slices.Contains(unended, name) })
	if len(unended) > 0 {
		e.Unended = e.Cause
	}
	w.end(e)
}

// adopt decides what becomes of the raise of an earlier leader.
func (w *world) adopt() {
	own := w.record.AssignedNodes()
	made := !w.anySilent(own) &&
		!slices.ContainsFunc(own, func(n string) bool { return w.node(n).epoch != w.record.Since })
	if w.leader.ran = w.op.touched; w.leader.ran {
		w.doubt()
	}
	switch w.look(); {
	case w.op.touched && made:
		w.leader.next = releasing
	case w.op.touched && w.op.automatic && !w.mayPlanAgain(w.record):
		w.leader.next = failing
	case w.plan(w.op.from):
	case w.op.touched:
		w.leader.next = failing
	default:
		w.end(w.op.undo)
	}
}

// hasFailed reports whether a recovery policy applies to a record.
func (w *world) hasFailed(c store.Cluster) bool {
	return w.setting != unfenced && c.ShouldRun() && (!Of(c).Up() || w.anySilent(c.AssignedNodes()))
}

// act does what the leader has decided about the record that it has seen.
func (w *world) act(seen store.Cluster, drains bool) {
	if !drains && !MustStop(seen) && !SeeksRoom(seen) && seen.Recovery.Phase != store.Pending {
		w.said = "notes the failure"
		w.do(NoteRecovery{Seen: seen, Decided: store.Recovery{Phase: store.Pending}})
		return
	}
	if err := w.unchanged(seen)(w.record); err != nil {
		w.said = "refused: " + err.Error()
		return
	}
	switch {
	case drains:
		w.park()
	case MustStop(seen):
		if w.said = "stops the guests of the attempt"; w.record.Job.Runs() {
			w.breach = "6: the leader stops the guests of an attempt that runs"
		}
		w.stop(store.Waiting{})
	case SeeksRoom(seen):
		w.goOn(seen.Waiting.Checkpoint)
	default:
		w.said = "recovers the cluster"
		w.raise(true, w.saved)
	}
}

func (w *world) park() {
	if err := MayCheckpoint(w.record); err != nil || w.anySilent(w.record.AssignedNodes()) {
		w.said = "cannot take a checkpoint"
		return
	}
	w.checkpoint()
	w.said = "saves the cluster"
	w.stop(store.Waiting{Checkpoint: w.saved, Node: "n1"})
}

func (w *world) goOn(from uint64) {
	nodes := w.unfenced(w.record, true)
	unended := w.destroy(nodes)
	if len(unended) < len(nodes) {
		w.do(ConfirmEnd{Unended: unended})
	}
	for _, name := range unended {
		if !w.node(name).doubtful {
			w.breach = "5: the cluster waits for " + name + ", on which no guest can run"
		}
	}
	switch {
	case len(unended) > 0:
		w.said = "waits for " + strings.Join(unended, " and ")
	case w.lost:
		w.said = "gives the wait up"
		w.do(GiveUpWaiting{Checkpoint: from, Reason: "it is gone"})
	default:
		if w.said = "restarts the cluster"; from != w.saved {
			w.breach = "3: the cluster goes on from an older checkpoint"
		}
		w.raise(true, from)
	}
}

// check looks at the invariants that concern every state.
func (w *world) check() {
	switch state := Of(w.record); {
	case state.Changing() != (w.op.kind != ""):
		w.breach = "1: the state and the operation disagree"
	case w.halted && state == Waiting:
		w.breach = "2: a cluster waits that an operator has stopped"
	case state == Waiting && w.record.Waiting.Checkpoint != w.saved:
		w.breach = "3: the cluster does not wait with its newest checkpoint"
	case state == Orphaned && !MustStop(w.record):
		w.breach = "6: nobody stops the guests of an attempt that has ended"
	}
}

// String describes the record and the guests.
func (w *world) String() string {
	c := w.record
	parts := []string{string(Of(c))}
	if c.Waits() {
		parts = append(parts, fmt.Sprintf("saved as %d", c.Waiting.Checkpoint))
	}
	if len(c.Waiting.Unended) > 0 {
		parts = append(parts, "unconfirmed: "+strings.Join(c.Waiting.Unended, " "))
	}
	for i, n := range w.nodes {
		if n.epoch != 0 {
			verb := map[bool]string{true: "runs", false: "holds"}[n.runs]
			parts = append(parts, fmt.Sprintf("%s %s %d", nodeNames[i], verb, n.epoch))
		}
	}
	return strings.Join(parts, ", ")
}
