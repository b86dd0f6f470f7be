package life

import (
	"slices"

	"fermata/coordinator/store"
)

// step is something that can happen in a world.
type step struct {
	name     string
	disturbs bool                // it is no work of the leader, and no change of leader
	can      func(w *world) bool // nil: always
	do       func(w *world)
}

func free(w *world) bool { return w.op.kind == "" }

func freeWithoutJob(w *world) bool { return free(w) && w.setting != ofAJob }

var steps = slices.Concat(leaderSteps, []step{
	{"an operator stops the cluster", true, free, func(w *world) {
		w.halted = true
		w.stop(store.Waiting{})
	}},
	{"an operator restarts the cluster", true, freeWithoutJob, func(w *world) {
		if w.raise(false, w.saved); !free(w) {
			w.halted = false
			for i, n := range w.nodes {
				w.nodes[i].judged = n.runs
			}
		}
	}},
	{"a drain looks", true, func(w *world) bool { return Of(w.record).Up() }, func(w *world) {
		seen := w.record
		w.leader.seen, w.leader.drains = &seen, true
	}},
	{"the checkpoint is deleted", true, func(w *world) bool { return free(w) && Of(w.record) == Waiting && !w.lost },
		func(w *world) { w.lost = true }},
	{"the attempt ends", true, func(w *world) bool { return w.record.Job.Runs() }, func(w *world) {
		w.do(EndAttempt{Attempt: w.record.Job.API(), At: someTime})
	}},
	{"the next attempt begins", true, func(w *world) bool { return free(w) && w.setting == ofAJob }, func(w *world) {
		w.do(BeginAttempt{Job: store.Job{ID: "7", Attempt: w.record.Job.Attempt + 1}})
		if w.halted = false; w.record.AtRest() {
			w.raise(false, w.saved)
		}
	}},
}, nodeSteps())

var leaderSteps = []step{
	{"the leader proceeds", false, func(w *world) bool { return !free(w) }, (*world).proceed},
	{"the leader looks", false, func(w *world) bool {
		c := w.record
		return w.leader.seen == nil && !Of(c).Changing() && (MustStop(c) || SeeksRoom(c) || w.hasFailed(c))
	}, func(w *world) {
		seen := w.record
		w.leader.seen, w.leader.drains = &seen, false
	}},
	{"the leader acts", false, func(w *world) bool { return free(w) && w.leader.seen != nil }, func(w *world) {
		seen, drains := *w.leader.seen, w.leader.drains
		w.leader.seen, w.leader.drains = nil, false
		w.act(seen, drains)
	}},
	{"the leader changes", false, nil, func(w *world) {
		w.leader = memory{next: map[store.Kind]stage{store.Stop: destroying, store.Restart: adopting}[w.op.kind]}
		if w.op.kind == store.Stop { // only its predecessor has heard the confirmations
			w.doubt()
		}
	}},
}

func nodeSteps() (all []step) {
	for i, name := range nodeNames {
		all = append(all,
			step{name + " falls silent", true, func(w *world) bool { return !w.nodes[i].silent }, func(w *world) {
				w.nodes[i].silent = true
			}},
			step{name + " answers again", true, func(w *world) bool { return w.nodes[i].silent }, func(w *world) {
				n := &w.nodes[i]
				if n.silent = false; n.epoch < w.record.Since && Of(w.record) != Starting { // its agent ends old guests
					n.epoch, n.runs, n.judged = 0, false, false
				}
			}})
	}
	return all
}

// after returns the world after a step, and whether the step can happen. Worlds share only what no step changes.
func (s step) after(w world) (world, bool) {
	if s.can != nil && !s.can(&w) {
		return w, false
	}
	w.said = ""
	s.do(&w)
	w.check()
	return w, true
}
