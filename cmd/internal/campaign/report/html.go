package report

import (
	"bufio"
	"cmp"
	_ "embed" // for the page's templates
	"fmt"
	"html/template"
	"io"
	"maps"
	"net/url"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/render"
	"fermata/protocol/text"
)

// The page must stay small enough for a browser. It says what it leaves out.
const (
	mostShown  = 1000 // plans and trials with each verdict
	mostEvents = 100  // in one timeline
	mostOpen   = 3    // failed trials that are unfolded at first
	mostPlans  = 30   // with one verdict that are unfolded at first
)

//go:embed page.html
var pageTemplates string

// verdicts is the order of the page.
var verdicts = []outcome.Verdict{outcome.Fail, outcome.Inconclusive, outcome.Pass}

// HTML writes a page that needs no other file and no script. Its links to evidence work if it is in c.Directory.
func HTML(w io.Writer, c outcome.Campaign, trials Trials) error {
	p := &page{Campaign: c, plans: tallies(c), shown: map[int]bool{}}
	if err := p.survey(trials); err != nil {
		return err
	}
	templates, err := template.New("").Funcs(template.FuncMap{
		"line": text.Shown, "quote": new(quoter).quote, "span": span, "seconds": seconds, "time": render.Time,
		"effect": effect, "where": where, "link": link, "known": known,
		"indent": func(depth int) int { return max(2*depth-1, 0) },
		"shown":  func(trial int) bool { return p.shown[trial] },
	}).Parse(pageTemplates)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(w)
	if err := templates.ExecuteTemplate(out, "top", p); err != nil {
		return err
	}
	for _, v := range verdicts {
		if err := p.writeTrials(out, templates, trials, v); err != nil {
			return err
		}
	}
	if err := templates.ExecuteTemplate(out, "bottom", p); err != nil {
		return err
	}
	return out.Flush()
}

// page is what the templates know about the whole campaign.
type page struct {
	outcome.Campaign
	Kinds []kindRow

	plans   map[int]outcome.Tally
	counted outcome.Tally // the trials that survey has seen
	shown   map[int]bool  // by the number of a trial: the page has its timeline
}

// kindRow counts the verdicts of the trials that had a kind of fault.
type kindRow struct {
	Kind string
	outcome.Tally
	Hit int // trials in which a fault of this kind has hit
}

// survey counts the trials by their kinds of faults, and chooses those that the page shows.
func (p *page) survey(trials Trials) error {
	kinds := map[string]kindRow{}
	for t, err := range trials {
		if err != nil {
			return err
		}
		if p.counted.Count(t.Verdict); times(p.counted, t.Verdict) <= mostShown {
			p.shown[t.Number] = true
		}
		hits := map[string]uint64{}
		for _, f := range t.Faults {
			hits[f.Kind] += f.Hits
		}
		if len(hits) == 0 {
			hits["no fault"] = 0
		}
		for kind, n := range hits {
			row := kinds[kind]
			row.Kind, row.Hit = kind, row.Hit+int(min(n, 1))
			row.Count(t.Verdict)
			kinds[kind] = row
		}
	}
	p.Kinds = slices.SortedFunc(maps.Values(kinds), func(a, b kindRow) int {
		return cmp.Or(cmp.Compare(b.Failed, a.Failed), cmp.Compare(a.Kind, b.Kind))
	})
	return nil
}

// group is the plans or the trials with one verdict.
type group struct {
	Verdict outcome.Verdict
	Count   int
	LeftOut int
	Open    bool
	Plans   []outcome.Plan
}

func groupOf(v outcome.Verdict, count int) group {
	return group{Verdict: v, Count: count, LeftOut: max(0, count-mostShown), Open: count <= mostPlans || v == outcome.Fail}
}

// Matrix returns the plans by their verdicts.
func (p *page) Matrix() (groups []group) {
	for _, v := range verdicts {
		plans := slices.DeleteFunc(slices.Clone(p.Plans), func(plan outcome.Plan) bool { return plan.Verdict() != v })
		if g := groupOf(v, len(plans)); g.Count > 0 {
			g.Plans = plans[:g.Count-g.LeftOut]
			groups = append(groups, g)
		}
	}
	return groups
}

func (p *page) writeTrials(w io.Writer, templates *template.Template, trials Trials, v outcome.Verdict) error {
	g := groupOf(v, times(p.counted, v))
	if g.Count == 0 {
		return nil
	}
	if err := templates.ExecuteTemplate(w, "trials", g); err != nil {
		return err
	}
	written := 0
	for t, err := range trials {
		if err != nil {
			return err
		}
		if known(t.Verdict) != v {
			continue
		}
		view := trialView{Trial: t, Repeats: repeats(p.plans[t.Plan], v), Open: v == outcome.Fail && written < mostOpen}
		if err := templates.ExecuteTemplate(w, "trial", view); err != nil {
			return err
		}
		if written++; written == mostShown {
			break
		}
	}
	return nil
}

// trialView is a trial on the page.
type trialView struct {
	outcome.Trial
	Repeats string
	Open    bool
}

// row is an event of a timeline with its bar, or a gap.
type row struct {
	outcome.Event
	Left, Width string // per cent of the trial
	LeftOut     int    // events in the gap
}

// Rows returns the timeline. Of a long one, it keeps the beginning and the end.
func (t trialView) Rows() (rows []row) {
	whole := max(t.DurationUS, 1)
	for _, e := range t.Timeline {
		whole = max(whole, e.AtUS+e.DurationUS)
	}
	share := func(us uint64) string { return fmt.Sprintf("%.1f", 100*float64(us)/float64(whole)) }
	gap := max(0, len(t.Timeline)-mostEvents)
	for i, e := range t.Timeline {
		switch inGap := i >= mostEvents/2 && i < mostEvents/2+gap; {
		case !inGap:
			rows = append(rows, row{Event: e, Left: share(e.AtUS), Width: share(e.DurationUS)})
		case i == mostEvents/2:
			rows = append(rows, row{LeftOut: gap})
		}
	}
	return rows
}

// link returns the URL of a file below the campaign's directory. For any other path, it leads nowhere.
func link(path string) string {
	if !filepath.IsLocal(path) {
		return "#"
	}
	return "./" + (&url.URL{Path: path}).EscapedPath()
}
