package pages

import (
	"flag"
	"slices"
	"testing"

	"fermata/protocol/round"
)

var depth = flag.Int("operations", 5, "greatest `number` of operations in a sequence of TestLong_PageModel")

// operation is something that can happen to a guest. possible may be nil.
type operation struct {
	name     string
	possible func(*world) bool
	do       func(*world)
}

// chained reports whether a coordinator would begin a transient round.
func (w *world) chained() bool { return slices.Contains(w.committed, w.stable) }

// undrained returns the index of the oldest transient checkpoint since the last stable one, or -1.
func (w *world) undrained() int {
	return slices.IndexFunc(w.committed, func(k *checkpoint) bool { return w.chained() && k.epoch > w.stable.epoch })
}

func (w *world) newest() *checkpoint { return w.committed[len(w.committed)-1] }

func has(checkpoints int) func(*world) bool {
	return func(w *world) bool { return len(w.committed) >= checkpoints }
}

var operations = []operation{
	{"direct", nil, func(w *world) { w.checkpoint(round.Options{}) }},
	{"direct in mode stop", nil, func(w *world) { w.checkpoint(round.Options{Mode: round.ModeStop}) }},
	{"aborted direct", nil, func(w *world) { w.abort(round.Options{}) }},
	{"transient", (*world).chained, func(w *world) { w.checkpoint(w.transient()) }},
	{"aborted transient", (*world).chained, func(w *world) { w.abort(w.transient()) }},
	{"drain", func(w *world) bool { return w.undrained() >= 0 }, func(w *world) { w.drain(w.committed[w.undrained()]) }},
	{"rollback to the newest", has(1), func(w *world) { w.rollBack(w.newest()) }},
	{"rollback further", has(2), func(w *world) { w.rollBack(w.committed[len(w.committed)-2]) }},
	{"restart", has(1), func(w *world) { w.restart(w.newest()) }},
	{"tracking is lost", func(w *world) bool { return w.inPlace }, func(w *world) {
		w.machine.lost, w.inPlace = true, false
		w.machine.blocks[0].content[0] = 1<<32 | w.writes
	}},
	{"a pack is lost", func(w *world) bool { return has(1)(w) && w.committed[0].base == 0 }, func(w *world) {
		w.lose(w.committed[0].packs[0])
	}},
}

// TestModel tries every sequence of operations on a guest that writes between them. At the end of each, the newest
// checkpoint must hold what the guest had, and a rollback to it must give the guest that content.
func TestModel(t *testing.T) {
	most := 4
	if testing.Short() {
		most = 3
	}
	trySequences(t, most)
}

// TestLong_PageModel does the same with longer sequences. It takes about 2 minutes.
func TestLong_PageModel(t *testing.T) { trySequences(t, *depth) }

func trySequences(t *testing.T, most int) {
	count := 0
	var try func(sequence []operation)
	try = func(sequence []operation) {
		w := newWorld(t)
		for _, op := range sequence {
			w.trail = append(w.trail, op.name)
			if op.do(w); !slices.ContainsFunc(w.machine.blocks[:], func(b block) bool { return b.written() != marks{} }) {
				w.work()
			}
		}
		next := slices.DeleteFunc(slices.Clone(operations), func(op operation) bool {
			return len(sequence) == most || op.possible != nil && !op.possible(w)
		})
		if count++; has(1)(w) {
			w.verify(w.newest())
			w.rollBack(w.newest())
		}
		w.chain.Close()
		for _, op := range next {
			try(append(sequence, op))
		}
	}
	try(nil)
	t.Logf("%d sequences", count)
}
