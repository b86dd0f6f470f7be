package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"

	"fermata/experiments/walk/internal/cover"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/tally"
	"fermata/experiments/walk/internal/walker"
)

// report is the result of all seeds.
type report struct {
	tally.Tally
	Seeds    int       `json:"seeds"`
	Seconds  float64   `json:"duration_s"`
	Failures []failure `json:"failures"`

	Coverage *cover.Report `json:"coverage,omitempty"`
}

func newReport() report { return report{Tally: tally.New(), Failures: []failure{}} }

// failure is the finding that has ended a seed.
type failure struct {
	model.Finding
	Seed    uint64  `json:"seed"`
	Steps   int     `json:"steps"`
	Seconds float64 `json:"after_s"` // since the first seed began
	Logs    string  `json:"logs"`
	Repeat  string  `json:"repeat"`
}

func (r report) print(w io.Writer) {
	if r.Coverage != nil {
		if r.Coverage.Print(w); r.Seeds == 0 {
			return
		}
		fmt.Fprintln(w)
	}
	r.printSteps(w)
	for _, topic := range slices.Sorted(maps.Keys(r.Seen)) {
		fmt.Fprintf(w, "%s:", topic)
		for _, what := range slices.Sorted(maps.Keys(r.Seen[topic])) {
			fmt.Fprintf(w, " %s=%d", what, r.Seen[topic][what])
		}
		fmt.Fprintln(w)
	}
	var kind model.Kind
	byKind := func(a, b failure) int { return cmp.Compare(a.Kind, b.Kind) }
	for _, f := range slices.SortedStableFunc(slices.Values(r.Failures), byKind) {
		if f.Kind != kind {
			kind = f.Kind
			fmt.Fprintf(w, "\nFAIL %s\n", kind)
		}
		fmt.Fprintf(w, "  seed %d, after %d steps, at %.0f s: %s\n    logs: %s\n    repeat: %s\n",
			f.Seed, f.Steps, f.Seconds, f.Text, f.Logs, f.Repeat)
		printLogEnds(w, f.Logs)
	}
	fmt.Fprintf(w, "\n%d steps, %d seeds, %.0f s, %d failures\n", r.Moves, r.Seeds, r.Seconds, len(r.Failures))
}

// printSteps prints the outcomes of each step, and a column for each step that may follow or overlap it.
func (r report) printSteps(w io.Writer) {
	names := walker.Names()
	var tens, ones string
	for i := range names {
		tens, ones = tens+fmt.Sprint((i+1)/10), ones+fmt.Sprint((i+1)%10)
	}
	const row = "%2v %-16s %9v %7v %6v %7v  %s\n"
	fmt.Fprintf(w, row, "", "", "", "", "", "", tens)
	fmt.Fprintf(w, row, "", "step", tally.Succeeded, tally.Excused, tally.Failed, tally.Skipped, ones)
	var pairs, overlaps int
	for i, name := range names {
		var marks []byte
		for _, other := range names {
			follows, beside := min(r.Pairs[name][other], 1), min(r.Overlaps[name][other], 1)
			marks, pairs, overlaps = append(marks, ".>|#"[follows+2*beside]), pairs+follows, overlaps+beside
		}
		n := r.Outcomes[name]
		fmt.Fprintf(w, row, i+1, name, n[tally.Succeeded], n[tally.Excused], n[tally.Failed], n[tally.Skipped], marks)
	}
	fmt.Fprintf(w, "\nThe step of a column has come after that of the row (>), beside it (|), or both (#).\n"+
		"ordered pairs: %d of %d, and %d side by side\n", pairs, len(names)*len(names), overlaps)
}
