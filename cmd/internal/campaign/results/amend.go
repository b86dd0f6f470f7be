package results

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/campaign/outcome"
)

// Amendments say how to read trials that were stored before the campaign was changed. The file of trials is never
// rewritten, so one Save makes a change.
type Amendments struct {
	Extensions []Extension `json:"extensions,omitempty"`
	Retried    []int       `json:"retried,omitempty"` // inconclusive trials that no longer count; sorted
}

// Extension makes room for more drawn plans. The control and the plans of searches follow those, so they move.
type Extension struct {
	LastTrial int `json:"last_trial"` // before it
	LastDrawn int `json:"last_drawn"` // the number of that plan
	Plans     int `json:"plans"`
}

// amend returns a stored trial as it is today, and whether it counts.
func (a Amendments) amend(t outcome.Trial) (_ outcome.Trial, counts bool) {
	for _, e := range a.Extensions {
		if t.Number <= e.LastTrial && t.Plan > e.LastDrawn {
			t.Plan += e.Plans
		}
	}
	_, retried := slices.BinarySearch(a.Retried, t.Number)
	return t, !retried
}

// Extend takes over the number of drawn plans, if it is larger and the campaign differs in nothing else. firstDrawn is
// the number of the first such plan. No trial may be running, and Save stores the change.
func (d *Dir) Extend(in Inputs, firstDrawn int) {
	s := &d.State
	more := in.Drawn - s.Inputs.Drawn
	if in.Drawn = s.Inputs.Drawn; more <= 0 || in.Mode == Crashes || s.Inputs.Difference(in) != "" {
		return
	}
	e := Extension{LastTrial: d.lastTrial, LastDrawn: firstDrawn + in.Drawn - 1, Plans: more}
	if d.lastPlan > e.LastDrawn {
		d.lastPlan += more
	}
	s.Extensions, s.Inputs.Drawn, s.Finished = append(s.Extensions, e), in.Drawn+more, false
}

// Retry leaves out the inconclusive trials of the first so many plans, which then lack them. No trial may be running.
func (d *Dir) Retry(plans int) error {
	retried := slices.Clone(d.State.Retried)
	for t, err := range d.Trials() {
		if err != nil {
			return err
		}
		if t.Verdict == outcome.Inconclusive && t.Plan <= plans {
			retried = append(retried, t.Number)
		}
	}
	slices.Sort(retried)
	d.State.Retried = retried
	return d.Save()
}

// Forget deletes all trials, with their files. No trial may be running.
func (d *Dir) Forget() error {
	if err := d.file.Truncate(0); err != nil {
		return err
	}
	d.size, d.lastTrial, d.lastPlan, d.State.Amendments = 0, 0, 0, Amendments{}
	return errors.Join(d.Save(), os.RemoveAll(filepath.Join(d.Path, trialsDir)))
}

// lastAmended returns the highest number that no new trial may get, even if a crash has lost its line.
func (a Amendments) lastAmended() (last int) {
	for _, e := range a.Extensions {
		last = max(last, e.LastTrial)
	}
	return slices.Max(append([]int{last}, a.Retried...))
}
