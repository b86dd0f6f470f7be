// Package scenario reads the file of a campaign, reports its mistakes with their lines, and draws its plans. It talks
// to no coordinator.
package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/publish"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const (
	maxBytes    = 1 << 20 // of a file
	maxVariable = 1024    // bytes in the value of a variable
)

// Source is the text of a campaign's file, with all that changes its meaning.
type Source struct {
	Path string            `json:"path"` // as messages show it
	Dir  string            `json:"dir"`  // absolute; relative paths and commands on the host start here
	Text string            `json:"text"`
	Vars map[string]string `json:"vars,omitempty"` // replace the values in the file
}

// Read reads a file. It repairs what editors do to text.
func Read(path string, vars map[string]string) (Source, error) {
	data, err := readFile(path)
	if err != nil {
		return Source{}, err
	}
	dir, err := typed.Abs(filepath.Dir(typed.Settled(path)))
	src := Source{Path: path, Dir: dir, Text: string(typed.YAML(data)), Vars: vars}
	return src, err
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fault.Wrap(fault.NotFound, err, "")
	}
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	data, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if err = errors.Join(err, f.Close()); err == nil && len(data) > maxBytes {
		err = fmt.Errorf("%s has more than %d bytes", path, maxBytes)
	}
	return data, fault.Wrap(fault.Invalid, err, "")
}

// File is a campaign. Callers may change Seed, Repeat and, if the file draws plans, Draw.Plans.
type File struct {
	Source
	Name       string
	Checkpoint string // from which trials start; empty: the file has a specification, or no starting point

	Ready, Setup       []Step // before the checkpoint is taken
	Probes             map[string]Step
	Load, Heal, Checks []Step

	Duration     time.Duration // the least time before healing
	EndsWithLoad bool          // healing does not wait for the faults

	Strict    bool             // commands end at the first line that fails
	MayEnd    *Target          // guests that may crash, reboot or power off; nil: none
	Control   bool             // the last plan has no faults, and runs first
	Sometimes []*regexp.Regexp // some trial must show each of them
	Depends   []string         // patterns of the names of further files to which the results belong
	Explore   Explore

	Antithesis *Antithesis // nil: the images have no harness to run

	Draw            Draw
	Seed            uint64
	Repeat, Confirm int // trials of each plan, and further ones if it has failed

	// Only ParseFor knows these.
	Services []string // the guests of a Compose file
	Ports    []publish.Port

	Lasting []string // the servers whose programs have outlasted a survey

	Warnings []string // about what is valid, but probably not meant

	chores   []string // the Services that may be meant to end: they have no ports, health check or restarts
	ownReady bool
	listed   []listedPlan
	spec     specSource
	vars     map[string]string
	targets  []use
}

// parser reads a File.
type parser struct {
	reader
	services services
	targets  []use
}

// Parse checks all that does not depend on the guests. Mistakes come as *yamlwalk.Problems.
func Parse(src Source) (*File, error) { return parse(src, nil) }

func parse(src Source, known services) (*File, error) {
	p := &parser{reader: reader{file: src.Path, source: newSourceText(src.Text)}, services: known}
	root := p.Parse([]byte(src.Text))
	if !root.Given() && p.Count == 0 {
		p.problem(1, "the file is empty")
	}
	top := p.fields(root, "name vars spec checkpoint ready setup probes load duration plans draw heal checks seed "+
		"repeat confirm strict may-end control sometimes depends explore antithesis")
	if !root.Is(yaml.MappingNode) {
		return nil, p.err()
	}
	if err := p.variables(top["vars"], src.Vars); err != nil {
		return nil, err
	}
	f := &File{
		Source: src, vars: p.vars,
		Name:       cmp.Or(strings.TrimSpace(p.text(top["name"])), BaseName(src.Path)),
		Checkpoint: parsed(&p.reader, top["checkpoint"], p.text(top["checkpoint"]), "", parseCheckpoint),
		spec:       p.specSource(top),
		Ready:      p.steps(top["ready"], "wait forbid", bootTimeout),
		Setup:      p.steps(top["setup"], "wait forbid", bootTimeout),
		Probes:     p.probes(top["probes"]),
		Heal:       p.steps(top["heal"], "wait forbid overdue", stepTimeout),
		Checks:     p.steps(top["checks"], "forbid overdue tests", stepTimeout),
		listed:     p.plans(top["plans"]),
		Draw:       p.draw(top["draw"]),
		Seed:       p.seed(top["seed"], 1),
		Repeat:     p.number(top["repeat"], 1, 1, MaxRepeat),
		Confirm:    p.number(top["confirm"], 2, 0, MaxRepeat),
		Strict:     p.boolean(top["strict"]),
		Control:    p.boolean(top["control"]),
		Sometimes:  p.patterns(top["sometimes"]),
		Depends:    p.globs(top["depends"]),
	}
	if f.EndsWithLoad = p.text(top["duration"]) == "load"; !f.EndsWithLoad {
		f.Duration = p.duration(top["duration"], 0)
	}
	p.antithesis(f, top)
	f.Load = p.steps(top["load"], "wait forbid at check overdue tests", max(stepTimeout, f.Duration))
	if f.ownReady = len(f.Ready) > 0; !top["control"].Given() {
		f.Control = f.NeedsSurvey()
	}
	f.Explore = p.explore(top["explore"], f.Probes)
	if e := top["may-end"]; e.Given() {
		f.MayEnd = new(p.target(e, p.names(e), false, false))
	}
	p.warnOfUnseenLoads(f)
	f.targets, f.Warnings = p.targets, p.warnings
	if p.Count == 0 {
		p.contradictions(f, top)
	}
	if err := p.err(); err != nil {
		return nil, err
	}
	return f, nil
}

// BaseName returns the name of a file without its directory and extension.
func BaseName(path string) string {
	return strings.TrimSuffix(filepath.Base(path), filepath.Ext(path))
}

func parseCheckpoint(s string) (string, error) {
	id, err := checkpointid.Parse(strings.TrimSpace(s))
	return id.String(), err
}

var nameForm = regexp.MustCompile(`^[A-Za-z_]\w{0,63}$`)

// variables reads "vars", and gives them the values in set.
func (p *parser) variables(of entry, set map[string]string) error {
	vars := map[string]string{}
	for _, e := range p.entries(of) {
		switch {
		case !nameForm.MatchString(e.Key) || strings.HasPrefix(e.Key, "FERMATA_"):
			p.problem(e.Line, "vars: a name has letters, digits and _, and does not begin with a digit or FERMATA_")
		case e.Node.Kind != yaml.ScalarNode || len(e.Node.Value) > maxVariable || text.Check(e.Node.Value) != nil:
			p.problem(e.Line, "%s: want one line of at most %d bytes", e.Key, maxVariable)
		case e.Node.Style&yaml.TaggedStyle == 0 && p.source.tagged(e.Node): // a tag such as !!str does no harm
			p.problem(e.Line, "%s begins with !; put such text into quotes", e.Key)
		default:
			vars[e.Key] = e.Node.Value
		}
	}
	for _, name := range slices.Sorted(maps.Keys(set)) {
		if _, declared := vars[name]; !declared && p.Count == 0 {
			return fault.WithHint(fault.New(fault.Invalid, `%s has no variable %q in "vars"`, p.file, name),
				text.DidYouMean(name, slices.Sorted(maps.Keys(vars))))
		}
		if vars[name] = set[name]; len(set[name]) > maxVariable || text.Check(set[name]) != nil {
			return fault.New(fault.Invalid, "variable %s: want one line of at most %d bytes", name, maxVariable)
		}
	}
	p.vars = vars
	return nil
}

func (p *parser) probes(of entry) map[string]Step {
	probes := map[string]Step{}
	for _, e := range p.entries(of) {
		t, err := ParseTarget(e.Key)
		if err != nil || !slices.Equal(t.Names, []string{e.Key}) || e.Key == All || e.Key == Match {
			p.problem(e.Line, "%q cannot be the name of a probe", e.Key)
		}
		name := e.Key
		e.Key = "probe " + name
		probes[name] = p.step(e, "", stepTimeout, false)
	}
	return probes
}

// target reads s, the text of e, and notes it for CheckGuests.
func (p *parser) target(e entry, s string, probes, match bool) Target {
	t := parsed(&p.reader, e, s, Target{}, ParseTarget)
	t.Names = p.services.expand(t.Names)
	p.targets = append(p.targets, use{Target: t, key: e.Key, line: e.Line, probes: probes, match: match})
	return t
}

// contradictions finds the mistakes that are in no single value.
func (p *parser) contradictions(f *File, top map[string]entry) {
	for _, key := range []string{"spec", "ready", "setup"} {
		if top[key].Given() && f.Checkpoint != "" {
			p.problem(top[key].Line, `%q cannot be combined with "checkpoint"`, key)
		}
	}
	if f.EndsWithLoad && len(f.Load) == 0 {
		p.problem(top["duration"].Line, "duration: there is no load")
	}
	for _, l := range f.Faults() {
		if l.Get("when") != "" && len(f.Load) == 0 && f.Duration == 0 {
			p.problem(l.Line, `"when" waits only while the load runs or "duration" lasts; give one of them`)
		}
	}
	if slices.ContainsFunc(f.Faults(), func(l Listed) bool { return l.Get("phase") != "" }) {
		f.checkCarried(&p.reader)
	}
	checks := slices.DeleteFunc(slices.Clone(f.Load), func(s Step) bool { return !s.Check && !s.Asserts })
	if checks = append(checks, f.Checks...); len(checks) == 0 && f.Antithesis == nil {
		p.problem(1, `a campaign needs "checks", or no trial could fail`)
	}
	for _, s := range slices.AppendSeq(checks, maps.Values(f.Probes)) {
		if !s.observes() {
			p.problem(s.Line, `a check or probe needs "run", "host" or "expect"`)
		}
	}
}

// CheckRunnable reports what a file that is good enough for a bisection lacks for a campaign.
func (f *File) CheckRunnable() error {
	r := reader{file: f.Path}
	switch {
	case !f.HasSpec() && f.Checkpoint == "":
		r.problem(1, `a campaign needs "spec" or "checkpoint"`)
	case f.HasSpec() && len(f.Ready) == 0 && f.Antithesis == nil:
		r.problem(f.spec.line, `"spec" needs "ready", the steps that pass when the guests have booted`)
	}
	if f.Draw.Default && len(f.Services) == 0 {
		r.problem(f.Draw.line, `draw needs "from", a list of faults, unless "spec" is a Compose file`)
	}
	if len(f.listed)+f.Draw.Plans == 0 {
		r.problem(1, `a campaign needs "plans" or "draw"`)
	}
	return r.err()
}

// CheckGuests reports the targets that do not fit a cluster with these guests.
func (f *File) CheckGuests(guests []string) error {
	r := reader{file: f.Path}
	f.checkGuests(&r, guests)
	return r.err()
}

func (f *File) checkGuests(r *reader, guests []string) {
	for name, s := range f.Probes {
		if slices.Contains(guests, name) {
			r.problem(s.Line, "probe %s has the name of a guest", name)
		}
	}
	known := slices.AppendSeq(append(slices.Clone(guests), All), maps.Keys(f.Probes))
	for _, u := range f.targets {
		_, err := u.Resolve(guests, 0, func(name string) ([]string, error) {
			switch _, probe := f.Probes[name]; {
			case probe && !u.probes:
				return nil, errors.New(`a probe cannot use a probe, and neither can "may-end"`)
			case name == injection.Host && !probe && u.host:
			case name == Match && !u.match:
				return nil, errors.New(`only "guests" and "to" of a fault with "when" can be match`)
			case !probe && name != Match:
				return nil, fault.WithHint(fmt.Errorf("there is no guest or probe %q", name), text.DidYouMean(name, known))
			}
			return nil, nil
		})
		looksUp := len(without(u.Names, append(slices.Clone(guests), All))) > 0
		if err != nil && (!looksUp || !errors.Is(err, errNoGuest)) {
			r.problem(u.line, "%s: %v", u.key, err)
		}
	}
}
