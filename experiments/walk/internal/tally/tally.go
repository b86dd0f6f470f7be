// Package tally counts what a walk has covered.
package tally

// Outcome is what has become of a step.
type Outcome string

// The outcomes.
const (
	Succeeded Outcome = "succeeded"
	Excused   Outcome = "excused" // it has failed, as it may
	Failed    Outcome = "failed"  // that ends the walk
	Skipped   Outcome = "skipped" // it had nothing to work on
)

// Tally counts what a walk has covered.
type Tally struct {
	Moves    int            `json:"steps"`
	Outcomes Table[Outcome] `json:"outcomes"` // by step
	Pairs    Table[string]  `json:"pairs"`    // by step, and the step of the next move
	Overlaps Table[string]  `json:"overlaps"` // by step, and the step beside it
	Seen     Table[string]  `json:"seen"`     // ways of loading, events and so on

	last []string // the steps of the previous move
}

// Table holds counts by row and column.
type Table[C comparable] map[string]map[C]int

// New returns an empty tally.
func New() Tally {
	return Tally{Outcomes: Table[Outcome]{}, Pairs: Table[string]{}, Overlaps: Table[string]{}, Seen: Table[string]{}}
}

// Add adds another tally.
func (t *Tally) Add(o Tally) {
	t.Moves += o.Moves
	t.Outcomes.merge(o.Outcomes)
	t.Pairs.merge(o.Pairs)
	t.Overlaps.merge(o.Overlaps)
	t.Seen.merge(o.Seen)
}

// Moved counts a move, by those of its steps that were not skipped.
func (t *Tally) Moved(steps []string) {
	t.Moves++
	for i, step := range steps {
		for _, before := range t.last {
			t.Pairs.Count(before, step, 1)
		}
		for _, beside := range steps[i+1:] {
			t.Overlaps.Count(step, beside, 1)
		}
	}
	t.last = steps
}

// Count adds to a cell.
func (t Table[C]) Count(row string, column C, n int) {
	if t[row] == nil {
		t[row] = map[C]int{}
	}
	t[row][column] += n
}

func (t Table[C]) merge(o Table[C]) {
	for row, counts := range o {
		for column, n := range counts {
			t.Count(row, column, n)
		}
	}
}
