package campaign

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/render"
	"fermata/internal/plural"
	"fermata/protocol/injection"
	"fermata/protocol/text"
)

// The plans that a table lists, and those that it explains. The reports and JSON have all.
const maxRows, maxExplained = 20, 5

// page collects the output for people. All of it may come from guests, so it shows control characters as escapes.
type page struct{ strings.Builder }

func (p *page) line(format string, args ...any) {
	p.WriteString(text.Shown(fmt.Sprintf(format, args...)) + "\n")
}

func (p *page) table(rows *render.Rows) {
	_ = rows.Write(p) // a Builder never fails
	p.line("")
}

func (p *page) print(w io.Writer) error {
	_, err := io.WriteString(w, p.String())
	return err
}

func counts(t outcome.Tally) string {
	return fmt.Sprintf("%d passed, %d failed, %d inconclusive", t.Passed, t.Failed, t.Inconclusive)
}

func rounded(us uint64) time.Duration {
	return (time.Duration(us) * time.Microsecond).Round(time.Millisecond)
}

// summary is the output of "campaign run" and "campaign repeat".
type summary struct{ outcome.Campaign }

// WriteTable implements render.Document. It lists failed plans first, and those that have passed only if all fit.
func (s summary) WriteTable(w io.Writer) error {
	var shown []outcome.Plan
	for _, v := range []outcome.Verdict{outcome.Fail, outcome.Inconclusive, outcome.Pass} {
		if v != outcome.Pass || len(s.Plans) <= maxRows {
			shown = append(shown, slices.DeleteFunc(slices.Clone(s.Plans), func(p outcome.Plan) bool {
				return p.Verdict() != v
			})...)
		}
	}
	var p page
	shown = slices.DeleteFunc(shown, s.isOutdone)
	shown = shown[:min(len(shown), maxRows)]
	switch {
	case len(s.Tree) > 0:
		p.tree(s.Tree)
	case len(s.Crashes) > 0:
		p.instants(s.Crashes)
	case len(shown) > 0:
		rows := render.NewRows("PLAN", "NAME", "VERDICT", "HOW OFTEN", "FAULTS")
		for _, plan := range shown {
			rows.Add(plan.Number, plan.Name, plan.Verdict(), plan.Repeats(), strings.Join(plan.Faults, "; "))
		}
		p.table(rows)
	}
	for _, plan := range shown[:min(len(shown), maxExplained)] {
		if plan.Verdict() != outcome.Pass {
			p.line("plan %d, trial %d: %s", plan.Number, plan.Trial, plan.Reason)
			p.line("  %s", plan.Command)
			p.line("")
		}
	}
	if len(shown) > maxExplained && shown[maxExplained].Verdict() != outcome.Pass {
		p.line("The report has the reasons of further plans.")
	}
	for _, finding := range s.Findings() {
		p.line("%s", finding)
	}
	p.line("%s of %s from %s: %s",
		plural.Count(s.Trials(), "trial"), plural.Count(len(s.Plans), "plan"), s.Checkpoint, counts(s.Tally))
	if !s.Complete {
		p.line("Some plans still lack trials.")
	}
	p.line("Their times add up to %s. A rewind took %s (median).", rounded(s.DurationUS), rounded(s.RewindMedianUS))
	p.line("Report: %s", filepath.Join(s.Directory, results.PageFile))
	return p.print(w)
}

// isOutdone reports whether a plan is a crash state that fails, but not the smallest of its instant.
func (s summary) isOutdone(p outcome.Plan) bool {
	isIt := func(in outcome.Instant) bool { return in.Smallest != nil && in.Smallest.Trial == p.Trial }
	return len(s.Crashes) > 0 && p.Verdict() == outcome.Fail && len(p.Faults) > 0 &&
		strings.HasPrefix(p.Faults[len(p.Faults)-1], injection.LoseWrites) && !slices.ContainsFunc(s.Crashes, isIt)
}

// maxTwigs is the size up to which a tree is shown whole. Of a larger one, the paths to failures remain.
const maxTwigs = 40

func (p *page) tree(twigs []outcome.Twig) {
	leads := map[int]bool{}
	for _, t := range slices.Backward(twigs) {
		if t.Verdict == outcome.Fail || leads[t.Trial] {
			leads[t.Trial], leads[t.From] = true, true
		}
	}
	rows := render.NewRows("TRIAL", "FAULTS", "LEAD TO")
	for i, t := range twigs {
		news := text.Clip(strings.Join(t.News, "; "), 60)
		if t.Verdict == outcome.Fail {
			news = "a failure"
		}
		if i < maxTwigs && len(leads) == 0 || len(twigs) <= maxTwigs || leads[t.Trial] {
			rows.Add(t.Trial, strings.Repeat(". ", t.Depth-1)+engine.Faults(t.Faults), news)
		}
	}
	p.table(rows)
}

func (p *page) instants(all []outcome.Instant) {
	rows := render.NewRows("INSTANT", "PLAN", "UNFLUSHED", "STATES", "FAILED", "SMALLEST LOSS")
	for i, in := range all {
		if in.Smallest != nil {
			rows.Add(in.Number, in.Plan, in.Unflushed, in.Trials(), in.Failed, in.Smallest.Lost)
		} else if i < maxRows {
			rows.Add(in.Number, in.Plan, in.Unflushed, in.Trials(), in.Failed, "")
		}
	}
	p.table(rows)
}

// shrunk is the output of "campaign shrink".
type shrunk struct{ outcome.Shrunk }

// WriteTable implements render.Document.
func (s shrunk) WriteTable(w io.Writer) error {
	var p page
	p.line("Trial %d had: %s", s.Trial, engine.Faults(s.Before))
	p.line("After %s, this remains:", plural.Count(s.Trials, "trial"))
	p.line("")
	for line := range strings.Lines(s.YAML) {
		p.line("  %s", strings.TrimSuffix(line, "\n"))
	}
	p.line("")
	if len(s.Plan.Faults) == 0 {
		p.line("Check %q has failed without any fault.", s.Check)
	}
	if !s.Minimal {
		p.line("There may be smaller faults; the same command continues the search.")
	}
	p.line("It has failed in %d of %s. To repeat it:", s.Plan.Failed, plural.Count(s.Plan.Trials(), "further trial"))
	p.line("  %s", s.Plan.Command)
	return p.print(w)
}

// bisection is the output of "campaign bisect".
type bisection struct{ outcome.Bisection }

// WriteTable implements render.Document.
func (b bisection) WriteTable(w io.Writer) error {
	var p page
	rows := render.NewRows("CHECKPOINT", "VERDICT", "HOW OFTEN", "REASON")
	for _, j := range b.Judged {
		rows.Add(j.Checkpoint, j.Verdict(), j.Repeats(), j.Reason)
	}
	switch p.table(rows); {
	case b.Good != "" && b.Bad != "":
		p.line("The checks began to fail between %s and %s.", b.Good, b.Bad)
	case b.Good != "":
		p.line("The checks still pass in %s, the newest conclusive checkpoint.", b.Good)
	case b.Bad != "":
		p.line("The checks already fail in %s, the oldest conclusive checkpoint.", b.Bad)
	default:
		p.line("No checkpoint was conclusive.")
	}
	return p.print(w)
}

// preview is the output of "campaign check".
type preview struct {
	Name   string        `json:"name"`
	Plans  int           `json:"plans"`
	Trials int           `json:"trials"` // if none fails
	First  []previewPlan `json:"first_plans"`
	Steps  []previewStep `json:"steps"`
}

type previewStep struct {
	Part string `json:"part"`
	Text string `json:"text"`
}

type previewPlan struct {
	Number int      `json:"number"`
	Name   string   `json:"name"`
	Faults []string `json:"faults"`
}

// WriteTable implements render.Document.
func (v preview) WriteTable(w io.Writer) error {
	var p page
	steps := render.NewRows("PART", "STEP")
	for _, s := range v.Steps {
		steps.Add(s.Part, s.Text)
	}
	p.table(steps)
	rows := render.NewRows("PLAN", "NAME", "FAULTS")
	for _, plan := range v.First {
		rows.Add(plan.Number, plan.Name, strings.Join(plan.Faults, "; "))
	}
	p.table(rows)
	p.line("Campaign %s has %s and at least %s.", v.Name, plural.Count(v.Plans, "plan"), plural.Count(v.Trials, "trial"))
	return p.print(w)
}

// cleaned is the output of "campaign clean".
type cleaned struct {
	Directory   string   `json:"directory"`
	Checkpoints []string `json:"deleted_checkpoints"`
}

// WriteTable implements render.Document.
func (c cleaned) WriteTable(w io.Writer) error {
	var p page
	p.line("Deleted %s and the results in %s.", plural.Count(len(c.Checkpoints), "checkpoint"), c.Directory)
	return p.print(w)
}
