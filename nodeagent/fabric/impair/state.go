package impair

import (
	"cmp"
	"slices"

	"fermata/nodeagent/fabric/frame"
)

// State is a table's part of fabric.State.
type State struct {
	Begun uint64
	Rules []RuleState
}

// Freeze returns the state of the table, which shares its memory.
//
// Preconditions: no line of the table is used any more.
func (t *Table) Freeze() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	state := State{Begun: t.begun}
	for _, s := range t.stages {
		state.Rules = append(state.Rules, s.RuleState)
	}
	return state
}

// Resume makes an empty table continue where another was frozen.
//
// On error ErrRefused: this build cannot apply one of the rules.
func (t *Table) Resume(now Time, state State) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.begun = state.Begun
	for _, r := range state.Rules {
		if err := r.Rule.check(); err != nil {
			return err
		}
		if r.Links == nil {
			r.Links = map[Link]*Progress{}
		}
		t.stages = append(t.stages, &stage{RuleState: r, scope: scopeOf(&r.Rule)})
	}
	t.expire(now)
	return nil
}

// Waiting is a frame that waits in a line.
type Waiting struct {
	Frame frame.Frame
	Rule  uint64 // see RuleState.Number
	From  string
	Due   Time
	Copy  bool
}

// Waiting returns the waiting frames in the order in which the line would let them go if all rules ended now.
func (l *Line) Waiting() []Waiting {
	all := make([]Waiting, 0, l.frames)
	for _, w := range slices.Backward(l.lanes) {
		for i := range w.queue.Len() {
			fr := w.queue.At(i)
			all = append(all, Waiting{Frame: fr.Frame, Rule: w.stage.Number, From: w.from, Due: fr.due, Copy: fr.copy})
		}
	}
	return all
}

// Resume gives an empty line the frames that waited in another. The caller must then call Advance.
//
// Preconditions: the table was resumed.
func (l *Line) Resume(frames []Waiting) {
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	stages := l.table.stages
	for _, w := range frames {
		i, found := slices.BinarySearchFunc(stages, w.Rule, func(s *stage, n uint64) int { return cmp.Compare(s.Number, n) })
		s := &stage{RuleState: RuleState{Number: w.Rule}} // stands for a rule that was removed
		if found {
			s = stages[i]
		}
		l.put(l.lane(s, w.From), transit{Frame: w.Frame, due: w.Due, copy: w.Copy})
	}
	l.next = 0
}
