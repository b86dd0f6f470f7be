package scenario

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/injection"
)

const (
	maxCheckpoints = 10_000
	// candidates is how often Step draws before it takes faults that a state has had already.
	candidates = 64
)

// Explore says how "campaign explore" tells states apart, and how far it goes.
type Explore struct {
	Patterns    []*regexp.Regexp
	Probes      []string
	Checkpoints int // that it keeps at a time
	Depth       int // phases of a path
}

func (p *parser) explore(of entry, probes map[string]Step) Explore {
	f := map[string]entry{}
	if of.Given() {
		f = p.fields(of, "patterns probes checkpoints depth")
	}
	e := Explore{
		Patterns: p.patterns(f["patterns"]), Checkpoints: p.number(f["checkpoints"], 32, 1, maxCheckpoints),
		Depth: p.number(f["depth"], 8, 1, MaxFaults),
	}
	for _, item := range p.list(f["probes"]) {
		name := p.text(item)
		if _, known := probes[name]; !known && name != "" {
			p.problem(item.Line, "probes: there is no probe %q", name)
		}
		e.Probes = append(e.Probes, name)
	}
	return e
}

// CheckExplorable reports what a runnable file lacks for an exploration.
func (f *File) CheckExplorable() error {
	r := reader{file: f.Path}
	if len(f.Explore.Patterns)+len(f.Explore.Probes) == 0 && f.Antithesis == nil {
		r.problem(1, `an exploration needs "explore" with "patterns" or "probes", to tell states apart`)
	}
	if f.Draw.Plans == 0 {
		r.problem(1, `an exploration needs "draw"`)
	}
	for _, l := range f.Draw.from {
		if l.Get("phase") != "" {
			r.problem(l.Line, `an exploration chooses the phases itself; remove "phase"`)
		}
	}
	f.checkCarried(&r)
	return r.err()
}

// checkCarried refuses loads that cannot go on from one phase to the next.
func (f *File) checkCarried(r *reader) {
	for _, s := range f.Load {
		switch {
		case s.Host != "":
			r.problem(s.Line, `load %q runs on the host, so no checkpoint has it; let it "run" in a guest`, s.Name)
		case f.IsProbed(&s.In):
			r.problem(s.Line, `load %q cannot follow a probe from one phase to the next; name its guests`, s.Name)
		case s.Run != "" && s.OverdueFails:
			r.problem(s.Line, `load %q may run through all phases, so it is never overdue; make it a check`, s.Name)
		case f.EndsWithLoad:
			r.problem(s.Line, `load %q goes on through all phases, so "duration" must be a time`, s.Name)
		}
	}
	for _, l := range f.Faults() {
		if l.Get("when") != "" && f.Duration == 0 {
			r.problem(l.Line, `in a phase, "when" waits only while "duration" lasts`)
		}
	}
}

// IsProbed reports whether a target names a probe. It may be nil.
func (f *File) IsProbed(t *Target) bool {
	return t != nil && slices.ContainsFunc(t.Names, func(name string) bool { _, is := f.Probes[name]; return is })
}

// FirstDrawn returns the number of the first plan that is drawn.
func (f *File) FirstDrawn() int { return len(f.listed) + 1 }

// Step returns a plan that follows a path with one more phase. It prefers faults that have seldom been tried there;
// tried says how often, by Shape. All plans of an exploration have the same seed, as the load that they share has.
func (f *File) Step(number int, guests []string, path []Fault, tried map[string]int) Plan {
	d, phase := f.drawing(number, guests), 1
	var best []Fault
	for range candidates {
		if next := d.faults(f.Draw); best == nil || tried[Shape(next)] < tried[Shape(best)] {
			best = next
		}
	}
	if len(path) > 0 {
		phase += path[len(path)-1].valid().Phase
	}
	p := Plan{
		Number: number, Name: fmt.Sprint("step ", number-len(f.listed)), Seed: f.drawing(0, nil).seed(),
		Faults: slices.Clone(path), Phased: true,
	}
	for _, next := range best {
		p.Faults = append(p.Faults, next.with("phase", strconv.Itoa(phase)))
	}
	return p
}

// Shape describes faults without the values that can be drawn from ranges.
func Shape(faults []Fault) (shape string) {
	for _, f := range faults {
		shape += Fault(slices.DeleteFunc(slices.Clone(f), func(s outcome.Setting) bool {
			_, ranges := scaleOf(s.Key)
			return ranges || s.Key == "phase"
		})).String() + ";"
	}
	return shape
}

// CheckCrashes reports what keeps a runnable file from having its crash states checked.
func (f *File) CheckCrashes() error {
	r, cuts := reader{file: f.Path}, false
	for _, l := range f.Faults() {
		cuts = cuts || l.Get("kind") == injection.PowerCut
		for _, key := range []string{"undo", "phase", "torn", "tear"} {
			if l.Get(key) != "" {
				r.problem(l.Line, "crash states cannot be combined with %q", key)
			}
		}
	}
	for _, s := range f.Checks {
		if s.OnlyForbids() && f.IsProbed(&s.In) {
			r.problem(s.Line, "check %q also looks at guests that stand still, so it cannot use a probe", s.Name)
		}
	}
	if f.Antithesis != nil {
		r.problem(1, `crash states cannot be combined with "antithesis"`)
	}
	if !cuts {
		r.problem(1, "crash states need a plan with a power-cut")
	}
	if len(f.Checks) == 0 {
		r.problem(1, `crash states need "checks", because they have no load`)
	}
	return r.err()
}
