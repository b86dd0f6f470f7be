package failpoint

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

type kind uint8

const (
	kindError kind = iota + 1
	kindDelay
	kindKill
	kindTerm
	kindStop
	kindHang
	kindHold
)

// Action is what happens when the process reaches an armed point. Create one with
// ParseAction.
type Action struct {
	kind  kind
	text  string        // of an error; the path of a hold
	delay time.Duration // of a delay
	on    int           // act only the on-th time that the point is reached; zero: each time
}

// ParseAction reads an action in the form that the package comment describes.
func ParseAction(s string) (Action, error) {
	var a Action
	word := s
	if at := strings.LastIndexByte(word, '@'); at >= 0 {
		n, err := strconv.Atoi(word[at+1:])
		if err != nil || n < 1 {
			return Action{}, fmt.Errorf("failpoint action %q: want a number from 1 after @", s)
		}
		a.on, word = n, word[:at]
	}
	name, arg, hasArg := strings.Cut(word, "(")
	if hasArg {
		var closed bool
		if arg, closed = strings.CutSuffix(arg, ")"); !closed {
			return Action{}, fmt.Errorf("failpoint action %q: closing parenthesis missing", s)
		}
	}
	switch {
	case name == "error":
		a.kind, a.text = kindError, arg
	case name == "delay" && hasArg:
		d, err := time.ParseDuration(arg)
		if err != nil || d < 0 {
			return Action{}, fmt.Errorf("failpoint action %q: %q is not a duration, such as 2s", s, arg)
		}
		a.kind, a.delay = kindDelay, d
	case name == "kill" && !hasArg:
		a.kind = kindKill
	case name == "term" && !hasArg:
		a.kind = kindTerm
	case name == "stop" && !hasArg:
		a.kind = kindStop
	case name == "hang" && !hasArg:
		a.kind = kindHang
	case name == "hold" && arg != "":
		a.kind, a.text = kindHold, arg
	default:
		return Action{}, fmt.Errorf("failpoint action %q: want error, error(TEXT), delay(TIME), kill, term, stop, hang or hold(PATH)", s)
	}
	return a, nil
}

// Plan maps points to the actions to arm them with.
type Plan map[Point]Action

// ParsePlan reads a list of POINT=ACTION, separated by semicolons, as in
// FERMATA_FAILPOINTS. It refuses unknown points, because a misspelt one would have
// no effect.
func ParsePlan(s string) (Plan, error) {
	plan := make(Plan)
	for item := range strings.SplitSeq(s, ";") {
		item = strings.TrimSpace(item)
		if item == "" {
			continue
		}
		name, action, ok := strings.Cut(item, "=")
		p := Point(strings.TrimSpace(name))
		if !ok {
			return nil, fmt.Errorf("failpoint %q: want POINT=ACTION", item)
		}
		if !slices.Contains(Points(), p) {
			return nil, fmt.Errorf("failpoint %q: no such point", p)
		}
		if _, twice := plan[p]; twice {
			return nil, fmt.Errorf("failpoint %q: given twice", p)
		}
		a, err := ParseAction(strings.TrimSpace(action))
		if err != nil {
			return nil, err
		}
		plan[p] = a
	}
	return plan, nil
}
