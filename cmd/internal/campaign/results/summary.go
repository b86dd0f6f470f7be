package results

import (
	"cmp"
	"errors"
	"io"
	"maps"
	"slices"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/report"
	"fermata/cmd/internal/campaign/scenario"
)

// Wanted returns the number of trials that a plan is to have, given its verdicts so far.
func Wanted(f *scenario.File, t outcome.Tally) int {
	if t.Failed > 0 {
		return f.Repeat + f.Confirm
	}
	return f.Repeat
}

// Summary sums up the trials whose numbers are above after.
func (d *Dir) Summary(f *scenario.File, after int) (outcome.Campaign, error) {
	c := outcome.Campaign{
		Name: f.Name, File: f.Path, Directory: d.Path, Checkpoint: d.State.Checkpoint, Seed: f.Seed, Begun: d.State.Begun,
		Plans: []outcome.Plan{},
	}
	plans := map[int]*outcome.Plan{}
	var rewinds []uint64
	found := newFindings(f, d.State)
	for t, err := range d.Trials() {
		if err != nil {
			return c, err
		}
		if t.Number <= after {
			continue
		}
		c.Count(t.Verdict)
		found.add(t)
		c.DurationUS += t.RewindUS + t.ConnectUS + t.DurationUS
		rewinds = append(rewinds, t.RewindUS)
		plans[t.Plan] = cmp.Or(plans[t.Plan], &outcome.Plan{Number: t.Plan, Name: t.Name, Faults: []string{}})
		add(plans[t.Plan], t)
	}
	if slices.Sort(rewinds); len(rewinds) > 0 {
		c.RewindMedianUS, c.RewindLongestUS = rewinds[len(rewinds)/2], rewinds[len(rewinds)-1]
	}
	done := 0
	for _, number := range slices.Sorted(maps.Keys(plans)) {
		p := plans[number]
		if c.Plans = append(c.Plans, *p); number <= f.Plans() && p.Trials() >= Wanted(f, p.Tally) {
			done++
		}
	}
	if c.Complete = done == f.Plans(); d.State.Inputs.Mode != Planned {
		c.Complete = d.State.Finished
	}
	c.Loads, c.PowerCuts, c.LateFaults = found.loads, found.cuts, found.late
	if after == 0 { // the rest concerns the campaign as a whole
		c.Control, c.Sometimes, c.Tree, c.Crashes = plans[f.ControlPlan()], found.sometimes, found.tree(), found.instants
		c.Retried = len(d.State.Retried)
		c.Goals = found.goals
		c.Barren = d.State.Inputs.Mode == Explore && c.Complete && len(c.Tree) == 0 && f.Explore.Depth > 1
	}
	return c, nil
}

// add counts a trial. The plan names its first trial with the verdict that it has as a whole.
func add(p *outcome.Plan, t outcome.Trial) {
	first, before := p.Trials() == 0, p.Verdict()
	if p.Count(t.Verdict); first || p.Verdict() != before {
		p.Trial, p.Reason, p.Command = t.Number, t.Reason, t.Command
	}
	for i := 0; first && i < len(t.Faults); i++ {
		p.Faults = append(p.Faults, t.Faults[i].Text)
	}
}

// Report writes the reports about all trials, and returns their summary.
func (d *Dir) Report(f *scenario.File) (outcome.Campaign, error) {
	c, err := d.Summary(f, 0)
	if err != nil {
		return c, err
	}
	return c, errors.Join(
		d.replace(summaryFile, func(w io.Writer) error { return writeJSON(w, c) }),
		d.replace(junitFile, func(w io.Writer) error { return report.JUnit(w, c, d.Trials()) }),
		d.replace(PageFile, func(w io.Writer) error { return report.HTML(w, c, d.Trials()) }))
}
