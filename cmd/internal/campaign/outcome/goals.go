package outcome

import (
	"fmt"
	"maps"
	"slices"

	"fermata/internal/plural"
)

// mostGoals limits the goals that findings name. A large program declares hundreds.
const mostGoals = 20

// Goals is what a harness for Antithesis wants of some trial, such as `a case of "a leader is elected"`. Each has the
// number of trials, apart from the control, that have had it.
type Goals map[string]int

// Count adds the goals of a trial.
func (g Goals) Count(t Trial, control bool) {
	for goal, met := range t.Goals {
		n := g[goal]
		if met && !control {
			n++
		}
		g[goal] = n
	}
}

// Missed returns the goals that no trial has had, in order.
func (g Goals) Missed() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(g)), func(goal string) bool { return g[goal] > 0 })
}

func (g Goals) findings() (all []string) {
	if len(g) == 0 {
		return nil
	}
	missed := g.Missed()
	all = append(all, fmt.Sprintf("The trials have met %d of the harness's %s.",
		len(g)-len(missed), plural.Count(len(g), "goal")))
	for _, goal := range missed[:min(len(missed), mostGoals)] {
		all = append(all, "No trial has had "+goal+".")
	}
	return all
}
