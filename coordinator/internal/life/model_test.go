package life

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/store"
)

// bounds say which sequences count as short. The leader's own steps and changes of leader are free.
type bounds struct {
	disturbances int
	epochs       uint64
}

// visit is a world, and the way to it.
type visit struct {
	world
	before       *visit
	step         string
	disturbances int
}

// transcript returns the way to a visit in the form of the files in testdata.
func (v *visit) transcript() string {
	var lines []string
	for ; v.before != nil; v = v.before {
		lines = append(lines, line(v.step, &v.world))
	}
	slices.Reverse(lines)
	return strings.Join(lines, "\n")
}

// recordKey and worldKey hold all that a later step can depend on.
type recordKey struct {
	ticket
	shouldRun, remains bool
	a, b, unended      string
}

type worldKey struct {
	record, seen, undo                            recordKey
	epoch, saved, from                            uint64
	kind                                          store.Kind
	next                                          stage
	unended                                       string
	nodes                                         [len(nodeNames)]node
	answered                                      [len(nodeNames)]bool
	automatic, touched, ran, drains, lost, halted bool
}

func keyOfRecord(c store.Cluster) recordKey {
	return recordKey{
		ticketOf(c), c.ShouldRun(), HasRemains(c),
		c.Assignments["a"], c.Assignments["b"], strings.Join(c.Waiting.Unended, ""),
	}
}

func (w *world) key() worldKey {
	undo := store.Cluster{State: w.op.undo.State, Since: w.op.undo.Since, Assignments: w.op.undo.Assignments}
	k := worldKey{
		record: keyOfRecord(w.record), undo: keyOfRecord(undo), epoch: w.record.Epoch, saved: w.saved, from: w.op.from,
		kind: w.op.kind, next: w.leader.next, unended: strings.Join(w.leader.unended, ""), nodes: w.nodes,
		answered: w.leader.answered, automatic: w.op.automatic, touched: w.op.touched, ran: w.leader.ran,
		drains: w.leader.drains, lost: w.lost, halted: w.halted,
	}
	if w.leader.seen != nil {
		k.seen = keyOfRecord(*w.leader.seen)
	}
	return k
}

// explore visits all worlds within the bounds, those with the fewest disturbances first. It returns the first that
// breaks an invariant, or nil, and how many it has seen in each state.
func explore(first world, b bounds) (*visit, map[State]int) {
	known, states := map[worldKey]bool{}, map[State]int{}
	for queue := []*visit{{world: first}}; len(queue) > 0; {
		var disturbed []*visit
		for i := 0; i < len(queue); i++ {
			v := queue[i]
			if v.breach != "" {
				return v, states
			}
			key := v.key()
			if known[key] {
				continue
			}
			known[key] = true
			states[Of(v.record)]++
			for _, s := range steps {
				if s.disturbs && v.disturbances == b.disturbances {
					continue
				}
				switch next, can := s.after(v.world); {
				case !can, next.breach == "" && (next.record.Epoch > b.epochs || known[next.key()]):
				case s.disturbs:
					disturbed = append(disturbed, &visit{next, v, s.name, v.disturbances + 1})
				default:
					queue = append(queue, &visit{next, v, s.name, v.disturbances})
				}
			}
		}
		queue = disturbed
	}
	return nil, states
}

func TestModel_KeepsTheInvariants(t *testing.T) {
	checkModel(t, map[setting]bounds{unfenced: {3, 5}, fenced: {2, 5}, ofAJob: {3, 4}})
}

// TestLong_LifeModel explores longer sequences. It takes about 1 minute.
func TestLong_LifeModel(t *testing.T) {
	checkModel(t, map[setting]bounds{unfenced: {5, 7}, fenced: {4, 6}, ofAJob: {4, 6}})
}

func checkModel(t *testing.T, all map[setting]bounds) {
	reached := map[State]int{}
	for s, b := range all {
		bad, states := explore(newWorld(s, rightDecisions()), b)
		if bad != nil {
			t.Errorf("invariant %s\n\nsetting %s\n%s", bad.breach, s, bad.transcript())
		}
		for state, n := range states {
			reached[state] += n
		}
	}
	t.Log("worlds:", reached)
	for _, state := range allStates {
		if reached[state] == 0 {
			t.Errorf("no sequence leads to the state %s", state)
		}
	}
}

var allStates = []State{Stopped, Starting, Running, Failed, Orphaned, Down, Stopping, Waiting, Broken, BetweenAttempts}

// TestLong_Model_FindsPlantedBugs takes about 1 minute.
func TestLong_Model_FindsPlantedBugs(t *testing.T) {
	for _, bug := range []struct {
		name      string
		setting   setting
		invariant int
		plant     func(*decisions)
	}{
		{"pass over a node that has failed to stop", unfenced, 4, func(d *decisions) {
			d.unfenced = func(store.Cluster, bool) []string { return nil }
		}},
		{"wait for all nodes of a broken cluster", unfenced, 5, func(d *decisions) {
			d.unfenced = func(c store.Cluster, outside bool) []string {
				if HasRemains(c) {
					return c.AssignedNodes()
				}
				return Unfenced(c, outside)
			}
		}},
		{"let the next leader plan again", unfenced, 4, func(d *decisions) {
			d.mayPlanAgain = func(store.Cluster) bool { return true }
		}},
		{"note only the nodes that were asked in vain", unfenced, 4, func(d *decisions) {
			d.apply = func(c store.Cluster, e Event) (store.Cluster, error) {
				if fail, is := e.(FailRaise); is {
					fail.Ran = fail.Ran && fail.Unended != nil
					e = fail
				}
				return Apply(c, e)
			}
		}},
		{"forget the nodes of a raise's earlier attempt", unfenced, 4, func(d *decisions) {
			d.apply = func(c store.Cluster, e Event) (store.Cluster, error) {
				if begin, is := e.(BeginRaise); is {
					begin.Ran = false
					e = begin
				}
				return Apply(c, e)
			}
		}},
		{"recover whatever has happened since", fenced, 2, func(d *decisions) {
			d.unchanged = func(store.Cluster) Precondition { return func(store.Cluster) error { return nil } }
		}},
		{"stop whichever attempt has the cluster", ofAJob, 6, func(d *decisions) {
			d.unchanged = func(seen store.Cluster) Precondition {
				if MustStop(seen) {
					return func(store.Cluster) error { return nil }
				}
				return Unchanged(seen)
			}
		}},
	} {
		t.Run(bug.name, func(t *testing.T) {
			d := rightDecisions()
			bug.plant(d)
			bad, _ := explore(newWorld(bug.setting, d), bounds{disturbances: 4, epochs: 6})
			if bad == nil {
				t.Fatal("no sequence shows it")
			}
			if !strings.HasPrefix(bad.breach, fmt.Sprint(bug.invariant, ":")) {
				t.Errorf("it breaks invariant %s, want %d:\n%s", bad.breach, bug.invariant, bad.transcript())
			}
		})
	}
}
