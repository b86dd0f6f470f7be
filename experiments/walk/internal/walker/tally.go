package walker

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

// NewTally returns an empty tally.
func NewTally() Tally {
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

// moved counts a move, by those of its steps that were not skipped.
func (t *Tally) moved(steps []string) {
	t.Moves++
	for i, step := range steps {
		for _, before := range t.last {
			t.Pairs.add(before, step, 1)
		}
		for _, beside := range steps[i+1:] {
			t.Overlaps.add(step, beside, 1)
		}
	}
	t.last = steps
}

func (t Table[C]) add(row string, column C, n int) {
	if t[row] == nil {
		t[row] = map[C]int{}
	}
	t[row][column] += n
}

func (t Table[C]) merge(o Table[C]) {
	for row, counts := range o {
		for column, n := range counts {
			t.add(row, column, n)
		}
	}
}

// saw counts something that shows how deep the walk goes.
func (w *walker) saw(topic, what string) { w.note(func(*turn) { w.tally.Seen.add(topic, what, 1) }) }
