package scenario

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/typed"
)

// MaxFaults limits the faults of a plan, and the menu from which they are drawn.
const MaxFaults = 64

// Fault is a fault as a file has it, with its kind first. Its methods never change it.
type Fault []outcome.Setting

// Get returns the value of a key, or "".
func (f Fault) Get(key string) string {
	if i := f.index(key); i >= 0 {
		return f[i].Value
	}
	return ""
}

func (f Fault) index(key string) int {
	return slices.IndexFunc(f, func(s outcome.Setting) bool { return s.Key == key })
}

// with returns a copy in which key has the value. An empty value removes the key.
func (f Fault) with(key, value string) Fault {
	f = slices.Clone(f)
	switch i := f.index(key); {
	case i >= 0 && value == "":
		return slices.Delete(f, i, i+1)
	case i >= 0:
		f[i].Value = value
	case value != "":
		return append(f, outcome.Setting{Key: key, Value: value})
	}
	return f
}

// String returns a line such as "kill guests=leader for=1s". It leaves out "seed" and "optional".
func (f Fault) String() string {
	words := []string{f.Get("kind")}
	for _, s := range f.with("kind", "").with("seed", "").with("optional", "") {
		if strings.ContainsAny(s.Value, " \t\n") {
			s.Value = strconv.Quote(s.Value)
		}
		words = append(words, s.Key+"="+s.Value)
	}
	return strings.Join(words, " ")
}

// Strike is a Fault in the form that a trial needs.
type Strike struct {
	Fault      *api.Fault // without guests
	Guests, To *Target    // nil: not given
	At         time.Duration
	When       *regexp.Regexp // nil: At counts from the beginning of the trial
	On         Target         // whose consoles When looks at
	Phase      int            // 0: the plan has none, or this is the first
	Optional   bool           // a trial can pass without its effect, if another fault has had one

	Command Command // of the kind CommandKind
}

// Strike checks a fault that has no ranges, and converts it.
func (f Fault) Strike() (Strike, error) {
	s := Strike{Fault: &api.Fault{}}
	for _, setting := range f {
		if err := s.set(setting.Key, setting.Value); err != nil {
			return s, err
		}
	}
	if s.When == nil && f.Get("on") != "" {
		return s, errors.New(`"on" needs "when"`)
	}
	if s.Fault.GetKind() == CommandKind {
		return s, s.checkCommand(f)
	}
	if i := slices.IndexFunc(commandKeys, func(key string) bool { return f.Get(key) != "" }); i >= 0 {
		return s, fmt.Errorf("only a fault of kind %s takes %q", CommandKind, commandKeys[i])
	}
	// Check asks whether there are guests, but not who they are.
	if s.Guests != nil {
		s.Fault.Guests = []string{"a"}
	}
	if s.To != nil {
		s.Fault.To = []string{"b"}
	}
	err := injection.Check(s.Fault)
	s.Fault.Guests, s.Fault.To = nil, nil
	return s, err
}

func (s *Strike) set(key, value string) (err error) {
	switch key {
	case "at":
		s.At, err = parseDuration(value)
	case "when":
		s.When, err = parsePattern(value)
	case "on":
		s.On, err = ParseTarget(value)
	case "guests":
		s.Guests = new(Target)
		*s.Guests, err = ParseTarget(value)
	case "to":
		s.To = new(Target)
		*s.To, err = ParseTarget(value)
	case "optional":
		s.Optional, err = typed.Bool(value)
	case "phase":
		s.Phase, err = parseNumber(value, 1, MaxFaults)
	default:
		if slices.Contains(commandKeys, key) {
			err = s.Command.set(key, value)
		} else if key == "kind" && strings.EqualFold(strings.TrimSpace(value), CommandKind) {
			s.Fault.Kind = CommandKind
		} else {
			return injection.Set(s.Fault, key, value)
		}
	}
	return fault.Wrap(fault.Invalid, err, "%s", key)
}

// Lasts returns the value of "for".
func (s Strike) Lasts() time.Duration { return time.Duration(s.Fault.GetForMs()) * time.Millisecond }

// Listed is a fault at its place in the file. It may have ranges.
type Listed struct {
	Fault
	Line int
}

func (p *parser) faults(of entry) (all []Listed) {
	for _, item := range p.items(of, "a fault", MaxFaults) {
		all = append(all, p.fault(item))
	}
	return all
}

func (p *parser) fault(of entry) Listed {
	known := append([]string{"kind", "at", "when", "on", "phase", "optional"}, commandKeys...)
	for _, k := range injection.Keys() {
		known = append(known, k.Name)
	}
	before, entries, earlier := p.Count, p.entries(of), len(p.targets)
	waits := slices.ContainsFunc(entries, func(e entry) bool { return e.Key == "when" })
	f := Listed{Line: of.Line, Fault: Fault{{Key: "kind"}}}
	for _, e := range entries {
		e.Key = strings.ReplaceAll(e.Key, "_", "-")
		switch key := e.Key; {
		case !of.Knows(e, known):
		case key == "guests" || key == "to" || key == "on":
			f.Fault = f.with(key, p.target(e, p.names(e), true, waits && key != "on").String())
		default:
			f.Fault = f.with(key, p.setting(e, key))
		}
	}
	if f.Get("kind") == "" && f.Get("run")+f.Get("host") != "" {
		f.Fault = f.with("kind", CommandKind)
	}
	for i, u := range p.targets[earlier:] {
		p.targets[earlier+i].host = u.key != "on" && injection.PlaceOf(&api.Fault{Kind: f.Get("kind")}) == injection.Wire
	}
	switch {
	case p.Count > before:
	case f.Get("kind") == "":
		p.problem(of.Line, `a fault needs "kind"`)
	default:
		for _, extreme := range f.extremes() {
			if _, err := extreme.Strike(); err != nil {
				p.problem(of.Line, "%v", err)
			}
		}
	}
	return f
}

// setting returns the value of a fault's key, or "" if it is wrong.
func (p *parser) setting(e entry, key string) string {
	value, s := p.text(e), Strike{Fault: &api.Fault{}}
	if value == "" {
		return ""
	}
	_, ranged, err := parseRange(key, value)
	if !ranged {
		err = s.set(key, value)
	}
	switch {
	case err != nil:
		p.problem(e.Line, "%v", err)
		return ""
	case key == "kind":
		return s.Fault.GetKind()
	}
	return value
}
