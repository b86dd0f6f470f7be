package scenario

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/text"
)

const (
	maxSteps    = 100 // in one list
	stepTimeout = time.Minute
	bootTimeout = 5 * time.Minute // of the steps before the checkpoint
)

// Step is something to do. It has Run, or Host, or Wait, or some of Type, Expect and Forbid.
type Step struct {
	Line int
	Name string
	In   Target
	User string // for Run; empty: the cluster's own

	Run    string         // for the shell of each guest
	Host   string         // for the shell of this machine
	Wait   time.Duration  // only waits
	Type   string         // a line for each console
	Expect *regexp.Regexp // must match a line of each console
	Forbid *regexp.Regexp // must match none

	At           time.Duration // in the load: when it starts
	Timeout      time.Duration
	Check        bool // in the load: it is also a check
	OverdueFails bool // as a check, it fails if it runs out of time
	Hopeless     int  // the exit status after which it is not tried again; 0: none

	Tests    bool // Host runs a suite of tests
	Asserts  bool // in the load: a failed assertion of those fails the trial
	Wary     bool // and a failure whose cause is unclear makes it inconclusive
	Expected int  // how many of them run without faults; 0: unknown
	untimed  bool // they have no timeout of the user's
}

// InGuests reports whether the step is done once for each guest.
func (s Step) InGuests() bool { return s.Host == "" && s.Wait == 0 }

// OnlyForbids reports whether the step has nothing to wait for, but looks at what consoles have shown so far.
func (s Step) OnlyForbids() bool { return s.Forbid != nil && s.Expect == nil }

// GoesOn reports whether the step, as a load, lives in its guests, and so can go on from one phase to the next.
func (s Step) GoesOn() bool { return s.Run != "" || s.Type != "" }

// stepKeys are the keys that steps have everywhere.
const stepKeys = "name in user run host type expect timeout "

func (p *parser) steps(of entry, moreKeys string, timeout time.Duration) (steps []Step) {
	for _, item := range p.items(of, "a step", maxSteps) {
		steps = append(steps, p.step(item, moreKeys, timeout, true))
	}
	return steps
}

// warnOfUnseenLoads notes the typed loads of which nothing has to be seen for a pass.
func (p *parser) warnOfUnseenLoads(f *File) {
	for _, s := range f.Load {
		if s.Type != "" && s.Expect == nil && len(f.Sometimes) == 0 {
			p.warnings = append(p.warnings, fmt.Sprintf(`%s:%d: nothing proves that this load is at work; `+
				`add "expect", or one of its lines to "sometimes"`, f.Path, s.Line))
		}
	}
}

// step reads a step. probes says whether its target may name probes.
func (p *parser) step(of entry, moreKeys string, timeout time.Duration, probes bool) Step {
	before := p.Count
	f := p.fields(of, stepKeys+moreKeys)
	s := Step{
		Line: of.Line, User: p.text(f["user"]), Run: p.text(f["run"]), Host: p.text(f["host"]),
		Type: strings.TrimRight(p.text(f["type"]), "\n"), Expect: p.pattern(f["expect"]), Forbid: p.pattern(f["forbid"]),
		Wait: p.duration(f["wait"], 0), At: p.duration(f["at"], 0), Timeout: p.duration(f["timeout"], timeout),
		In: p.target(f["in"], p.names(f["in"]), probes, false),
	}
	if s.Asserts = f["tests"].Given() && p.text(f["check"]) == "assertions"; !s.Asserts {
		s.Check = p.boolean(f["check"])
	}
	if tests := p.text(f["tests"]); tests != "" {
		s.Host, s.Tests, s.Wary = tests, true, strings.Contains(moreKeys, "check") && !f["check"].Given()
		s.Asserts = s.Asserts || s.Wary
		if s.untimed = !f["timeout"].Given(); s.untimed {
			s.Timeout = testsTimeout
		}
	}
	overdue := p.text(f["overdue"])
	if s.OverdueFails = overdue == "fail"; !s.OverdueFails && overdue != "" && overdue != "inconclusive" {
		p.problem(f["overdue"].Line, "overdue: want fail or inconclusive")
	}
	if p.Count == before && of.Node.Kind == yaml.MappingNode {
		if problem := s.problem(f); problem != "" {
			p.problem(of.Line, "%s %s", of.Key, problem)
		}
	}
	s.Name = text.Clip(strings.Join(strings.Fields(cmp.Or(p.text(f["name"]), s.describe())), " "), 80)
	return s
}

func (s Step) problem(f map[string]entry) string {
	actions := 0
	for _, has := range []bool{s.Run != "", s.Host != "", s.Wait > 0, s.Type != "" || s.Expect != nil || s.Forbid != nil} {
		if has {
			actions++
		}
	}
	switch {
	case actions == 0:
		return `does nothing; give it "run", "host" or "expect"`
	case s.Tests && (actions > 1 || f["host"].Given() || f["in"].Given()):
		return `with "tests" runs them on the host, and does nothing else`
	case actions > 1:
		return `can do only one of these: "run", "host", "wait", or use consoles`
	case !s.InGuests() && f["in"].Given():
		return `with "host" or "wait" is done in no guest; remove "in"`
	case s.Run == "" && s.User != "":
		return `has a "user" only with "run"`
	case s.Type != "" && s.Forbid != nil && s.Expect == nil:
		return `with "type" and "forbid" needs "expect", to know when the answer is complete`
	case s.Timeout == 0:
		return "needs a timeout above 0"
	}
	return ""
}

func (s Step) describe() string {
	switch {
	case s.Wait > 0:
		return "wait " + s.Wait.String()
	case s.Type == "" && s.Expect != nil:
		return "expect " + s.Expect.String()
	case s.Type == "" && s.Forbid != nil:
		return "forbid " + s.Forbid.String()
	}
	return cmp.Or(s.Run, s.Host, s.Type)
}

// observes reports whether the step can have another result than a pass.
func (s Step) observes() bool { return s.Wait == 0 && (s.Type == "" || s.Expect != nil) }

// String says what the step does, as it was understood.
func (s Step) String() string {
	if s.Line == 0 { // it is not the user's
		return s.Name
	}
	var words []string
	host := "host"
	if s.Tests {
		host = "tests"
	}
	for _, pair := range [][2]string{
		{"run", s.Run}, {host, s.Host}, {"type", s.Type}, {"expect", patternOf(s.Expect)},
		{"forbid", patternOf(s.Forbid)}, {"user", s.User},
	} {
		if pair[1] != "" {
			words = append(words, fmt.Sprintf("%s=%q", pair[0], pair[1]))
		}
	}
	add := func(applies bool, word string) {
		if applies {
			words = append(words, word)
		}
	}
	add(s.Wait > 0, "wait="+s.Wait.String())
	add(s.InGuests(), "in="+s.In.String())
	add(s.At > 0, "at="+s.At.String())
	add(s.Wait == 0 && !s.untimed, "timeout="+s.Timeout.String())
	add(s.Check, "check=true")
	add(s.OverdueFails, "overdue=fail")
	return strings.Join(words, " ")
}

func patternOf(r *regexp.Regexp) string {
	if r == nil {
		return ""
	}
	return r.String()
}
