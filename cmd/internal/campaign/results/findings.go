package results

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/injection"
)

// findings collects what a summary says besides the verdicts.
type findings struct {
	control   int // plan
	loads     []outcome.LoadTally
	cuts      outcome.PowerCuts
	late      int // faults
	sometimes []outcome.Sighting
	goals     outcome.Goals
	instants  []outcome.Instant

	twigs  map[int][]outcome.Twig // by the trial from which they grow
	states map[int]state          // by the trial that has reached them
	tried  map[int]int            // likewise
}

// state is what later trials of an exploration inherit from one.
type state struct {
	signature outcome.Signature
	faults    int
}

func newFindings(f *scenario.File, s State) *findings {
	found := &findings{
		control: f.ControlPlan(), instants: slices.Clone(s.Instants), goals: outcome.Goals{},
		twigs: map[int][]outcome.Twig{}, states: map[int]state{0: {signature: s.Signature}}, tried: map[int]int{},
	}
	for _, pattern := range f.Sometimes {
		found.sometimes = append(found.sometimes, outcome.Sighting{Pattern: pattern.String()})
	}
	return found
}

func (f *findings) add(t outcome.Trial) {
	for _, l := range t.Loads {
		i := slices.IndexFunc(f.loads, func(other outcome.LoadTally) bool { return other.Name == l.Name })
		if i < 0 {
			i, f.loads = len(f.loads), append(f.loads, outcome.LoadTally{Name: l.Name})
		}
		if f.loads[i].Trials++; l.Failure != "" {
			f.loads[i].Failed++
			f.loads[i].Failure = cmp.Or(f.loads[i].Failure, l.Failure)
		}
	}
	for i, s := range f.sometimes {
		if t.Plan != f.control && slices.Contains(t.Shown, s.Pattern) {
			f.sometimes[i].Trials++
		}
	}
	f.goals.Count(t, t.Plan == f.control)
	own := t.Faults
	switch {
	case t.Step != nil:
		own = own[min(f.states[t.Step.From].faults, len(own)):]
		f.grow(t, own)
	case t.Crash != nil:
		own = nil
		if i := t.Crash.Instant - 1; i >= 0 && i < len(f.instants) {
			f.instants[i].Count(t.Verdict)
		}
	}
	for _, fault := range own {
		f.late += int(min(fault.LateUS, 1))
		if fault.Kind == injection.PowerCut && fault.Hits > 0 {
			f.cuts.Struck++
			f.cuts.Lossy += int(min(fault.LostWrites, 1))
		}
	}
}

func (f *findings) grow(t outcome.Trial, faults []outcome.Fault) {
	from := t.Step.From
	if f.tried[from]++; t.Step.Checkpoint == "" && t.Verdict != outcome.Fail {
		return
	}
	twig := outcome.Twig{Trial: t.Number, From: from, Faults: []string{}, Verdict: t.Verdict, News: []string{}}
	for _, fault := range faults {
		twig.Faults = append(twig.Faults, fault.Text)
	}
	for _, key := range slices.Sorted(maps.Keys(t.Step.Signature)) {
		if before, had := f.states[from].signature[key]; !had || before != t.Step.Signature[key] {
			twig.News = append(twig.News, feature(key, t.Step.Signature[key]))
		}
	}
	if t.Verdict == outcome.Fail {
		twig.News = []string{t.Reason}
	}
	f.twigs[from], f.states[t.Number] = append(f.twigs[from], twig), state{t.Step.Signature, len(t.Faults)}
}

// feature returns an entry of a signature as people read it. Its key is a probe, or a guest and a pattern.
func feature(key, value string) string {
	who, pattern, _ := strings.Cut(key, " ")
	if value == "" {
		value = pattern
	}
	return who + ": " + value
}

// tree returns each twig, followed by all that grow from it.
func (f *findings) tree() (all []outcome.Twig) {
	var follow func(from, depth int)
	follow = func(from, depth int) {
		for _, twig := range f.twigs[from] {
			twig.Depth, twig.Tried = depth, f.tried[twig.Trial]
			if all = append(all, twig); twig.Trial > from { // or the file was edited, and may have a loop
				follow(twig.Trial, depth+1)
			}
		}
	}
	follow(0, 1)
	return all
}
