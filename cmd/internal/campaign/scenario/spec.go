package scenario

import (
	"errors"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/coordinator/spec"
	"fermata/internal/yamlwalk"
	"fermata/protocol/typed"
)

// specSource is the value of "spec": a path, or the specification itself.
type specSource struct {
	line  int // 0: there is none
	path  string
	text  string // in which each line has the number that it has in the campaign's file, unless it is moved
	moved bool
}

// HasSpec reports whether the campaign boots a cluster of its own.
func (f *File) HasSpec() bool { return f.spec.line > 0 }

// specSource keeps a specification as text, because a variable in it may stand for any piece of YAML.
func (p *parser) specSource(top map[string]entry) specSource {
	e, end := top["spec"], math.MaxInt
	if !e.Is(yaml.MappingNode) {
		return specSource{line: e.Line, path: p.text(e)}
	}
	for _, other := range top {
		if other.Line > e.Line {
			end = min(end, other.Line)
		}
	}
	text := strings.Repeat("\n", e.Node.Line-1) + strings.Repeat(" ", e.Node.Column-1) + string(p.source.from(e.Node, end))
	if alone := new(yamlwalk.Report).Parse([]byte(text)); alone.Given() && sameNode(alone.Node, e.Node) {
		return specSource{line: e.Line, text: text}
	}
	// It shares lines or anchors with the rest of the campaign.
	whole, _ := e.WrittenOut() // which reports its failure
	unfold(whole)
	data, err := yaml.Marshal(whole)
	if err != nil {
		e.Problem("%v", err)
	}
	return specSource{line: e.Line, text: string(data), moved: true}
}

// unfold makes folded scalars literal ones with the same value. The library adds line breaks when it writes the former.
func unfold(n *yaml.Node) {
	if n == nil {
		return
	}
	if n.Style&yaml.FoldedStyle != 0 {
		n.Style ^= yaml.FoldedStyle | yaml.LiteralStyle
	}
	for _, child := range n.Content {
		unfold(child)
	}
}

func sameNode(a, b *yaml.Node) bool {
	return a.Value == b.Value && slices.EqualFunc(a.Content, b.Content, sameNode)
}

// ReadSpec returns the specification of a file that has one, and checks the file against it. It opens none of the
// guests' files. notices are those of spec.Read.
func (f *File) ReadSpec(getenv func(string) string) (s *spec.Spec, notices []string, err error) {
	r := reader{file: f.Path}
	name, dir, data := f.Path, f.Dir, []byte(f.spec.text)
	if f.spec.path != "" {
		name, data, err = f.SpecFile(getenv)
		if err != nil {
			r.problem(f.spec.line, "spec: %v", err)
			return nil, nil, r.err()
		}
		dir = filepath.Dir(typed.Settled(name))
	}
	data = []byte(Expand(string(typed.Text(data)), f.vars))
	s, notices, err = spec.Read(name, data, spec.Origin{Dir: dir, Getenv: getenv})
	if problems, listed := errors.AsType[*spec.Problems](err); listed {
		for _, p := range problems.List {
			if f.spec.moved {
				p.Line = f.spec.line
			}
			r.Add(p.Line, p.Path, "%s", p.Text)
		}
		err = r.Err(name)
	}
	if err != nil {
		return nil, nil, err
	}
	f.checkSpec(&r, s)
	return s, notices, r.err()
}

// SpecFile returns the path and the text of the file that "spec" names, if it names one.
func (f *File) SpecFile(getenv func(string) string) (path string, text []byte, err error) {
	if path, err = typed.Expand(f.Dir, f.spec.path, getenv); err != nil || f.spec.path == "" {
		return "", nil, err
	}
	if !filepath.IsAbs(path) {
		path = typed.Join(f.Dir, path)
	}
	text, err = readFile(path)
	return path, text, err
}

// CheckSpec checks the file against a specification that ReadSpec has not read.
func (f *File) CheckSpec(s *spec.Spec) error {
	r := reader{file: f.Path}
	f.checkSpec(&r, s)
	return r.err()
}

// Variables returns those of "vars", as NAME=VALUE.
func (f *File) Variables() (all []string) {
	for name, value := range f.vars {
		all = append(all, name+"="+value)
	}
	return all
}

// GuestsOf returns the sorted names of the guests of a specification.
func GuestsOf(s *spec.Spec) (names []string) {
	for _, g := range s.Guests {
		names = append(names, g.Name)
	}
	slices.Sort(names)
	return names
}

// WithLogins returns the names of the guests in which steps can run commands.
func WithLogins(s *spec.Spec) (names []string) {
	for _, g := range s.Guests {
		if s.HasLogin(g) {
			names = append(names, g.Name)
		}
	}
	return names
}

func (f *File) checkSpec(r *reader, s *spec.Spec) {
	guests := GuestsOf(s)
	if f.checkGuests(r, guests); r.Count > 0 {
		return
	}
	f.checkHarness(r, s)
	logins := WithLogins(s)
	var disks []string
	for _, g := range s.Guests {
		if g.Container != nil {
			disks = append(disks, spec.ImageDisk, spec.ChangesDisk)
		}
		for _, d := range g.Disks {
			disks = append(disks, d.Name)
		}
	}
	steps := f.steps()
	for _, l := range f.Faults() {
		if strike := l.Sample().valid(); l.Get("run") != "" {
			steps = append(steps, Step{Line: l.Line, Run: l.Get("run"), In: *strike.Guests})
		}
	}
	for _, step := range steps {
		in := step.In.Candidates(guests)
		closed := without(in, logins)
		if step.Run != "" && len(closed) > 0 && (len(closed) == len(in) || step.In.fixed(guests, 0) != nil) {
			r.problem(step.Line, `"run" needs a login, but guest %s has no cloud_init or no gateway`, closed[0])
		}
	}
	for _, l := range f.Faults() {
		if network := l.Get("network"); network != "" && !slices.Contains(s.OnFabric(), network) {
			r.problem(l.Line, "network: the cluster has no network %q on the fabric", network)
		}
		if disk := l.Get("disk"); disk != "" && !slices.Contains(disks, disk) {
			r.problem(l.Line, "disk: no guest has a disk %q", disk)
		}
	}
}

// steps returns all steps of the file, with the probes.
func (f *File) steps() []Step {
	return slices.AppendSeq(slices.Concat(f.Ready, f.Setup, f.Load, f.Heal, f.Checks), maps.Values(f.Probes))
}

// RunsIn reports whether a step certainly runs a command in one of a cluster's guests.
func (f *File) RunsIn(guest string, guests []string) bool {
	return slices.ContainsFunc(f.steps(), func(s Step) bool {
		return s.Run != "" && slices.Contains(s.In.fixed(guests, f.Seed), guest)
	})
}
