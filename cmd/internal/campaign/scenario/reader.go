package scenario

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const (
	maxProblems = 100      // ends the reading of a file that is something else
	maxValue    = 16 << 10 // bytes
)

// Problem is a mistake in a file.
type Problem struct {
	File string
	Line int // from 1
	Text string
}

// Problems is the error that lists the mistakes in a campaign's file. It comes inside an error of class invalid.
type Problems []Problem

// Error returns a line of the form FILE:LINE: TEXT for each problem.
func (ps Problems) Error() string {
	lines := make([]string, len(ps))
	for i, p := range ps {
		lines[i] = text.Shown(fmt.Sprintf("%s:%d: %s", p.File, p.Line, p.Text))
	}
	return strings.Join(lines, "\n")
}

// Err returns the problems in the order of their lines, or nil if there are none.
func (ps Problems) Err() error {
	if len(ps) == 0 {
		return nil
	}
	slices.SortStableFunc(ps, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	return fault.Wrap(fault.Invalid, ps, "")
}

// reader turns the nodes of a file into values, and collects its problems. A nil node is a key that is not given.
type reader struct {
	file     string
	lines    []string // of the file
	vars     map[string]string
	problems Problems
}

func (r *reader) problem(line int, format string, args ...any) {
	p := Problem{File: r.file, Line: max(line, 1), Text: text.Clip(fmt.Sprintf(format, args...), 400)}
	if !r.hopeless() && !slices.Contains(r.problems, p) {
		r.problems = append(r.problems, p)
	}
}

func (r *reader) hopeless() bool { return len(r.problems) >= maxProblems }

// document returns the only document in data, or nil.
func (r *reader) document(data []byte) (root *yaml.Node) {
	r.lines = strings.Split(string(data), "\n")
	for dec := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var doc yaml.Node
		switch err := dec.Decode(&doc); {
		case errors.Is(err, io.EOF):
			if root == nil {
				r.problem(1, "the file is empty")
			}
			return root
		case err != nil:
			line, reason := typed.Syntax(data, err)
			r.problem(line, "not YAML: %s", reason)
			return nil
		case doc.Content[0].ShortTag() == "!!null":
		case root != nil:
			r.problem(doc.Line, "a second document begins here; a file describes one campaign")
			return nil
		default:
			root = doc.Content[0]
		}
	}
}

// entry is a key of a mapping with its value.
type entry struct {
	key   string
	line  int
	value *yaml.Node // nil: the key is not given
}

func (e entry) given() bool { return e.value != nil }

func unaliased(n *yaml.Node) *yaml.Node { return cmp.Or(n.Alias, n) }

// entries returns the entries of a mapping in their order.
func (r *reader) entries(of entry) (all []entry) {
	if !of.given() {
		return nil
	}
	if of.value.Kind != yaml.MappingNode {
		r.problem(of.line, "%s: want keys with values", of.key)
		return nil
	}
	first := map[string]int{}
	for pair := range slices.Chunk(of.value.Content, 2) {
		e := entry{key: pair[0].Value, line: pair[0].Line, value: unaliased(pair[1])}
		switch line, twice := first[e.key]; {
		case twice:
			r.problem(e.line, "%s is given twice, first on line %d", e.key, line)
		case e.value.ShortTag() == "!!null":
			r.problem(e.line, "%s has no value (within { }, put text with commas into quotes)", e.key)
		default:
			first[e.key], all = e.line, append(all, e)
		}
	}
	return all
}

// fields returns the entries of a mapping by their keys, which must be among those that known lists.
func (r *reader) fields(of entry, known string) map[string]entry {
	keys, found := strings.Fields(known), map[string]entry{}
	for _, e := range r.entries(of) {
		if slices.Contains(keys, e.key) {
			found[e.key] = e
			continue
		}
		hint := cmp.Or(text.DidYouMean(text.Clip(e.key, 64), keys), "the keys are "+strings.Join(keys, ", "))
		r.problem(e.line, "%s has no key %q; %s", of.key, text.Clip(e.key, 64), hint)
	}
	return found
}

// items returns the elements of a list, which messages call what. A mapping counts as a list of one.
func (r *reader) items(of entry, what string, limit int) (all []entry) {
	switch {
	case !of.given():
	case of.value.Kind == yaml.MappingNode:
		return []entry{{key: what, line: of.value.Line, value: of.value}}
	case of.value.Kind != yaml.SequenceNode:
		r.problem(of.line, "%s: want a list, each entry of which is %s", of.key, what)
	case len(of.value.Content) > limit:
		r.problem(of.line, "%s has %d entries; at most %d are allowed", of.key, len(of.value.Content), limit)
	case !r.hopeless():
		for _, n := range of.value.Content {
			all = append(all, entry{key: what, line: n.Line, value: unaliased(n)})
		}
	}
	return all
}

var variableForm = regexp.MustCompile(`\$(\w+|\{\w+\})`)

// Expand replaces $NAME and ${NAME} if NAME is in vars. It leaves all other variables to the shell.
func Expand(s string, vars map[string]string) string {
	return variableForm.ReplaceAllStringFunc(s, func(variable string) string {
		if value, known := vars[strings.Trim(variable, "${}")]; known {
			return value
		}
		return variable
	})
}

// text returns a single value with its variables replaced, or "" if it is missing or wrong.
func (r *reader) text(e entry) string {
	switch {
	case !e.given():
	case e.value.Kind != yaml.ScalarNode:
		r.problem(e.line, "%s: want a single value; put text that begins with [ or { into quotes", e.key)
	case r.tagged(e.value) || strings.TrimSpace(e.value.Value) == "":
		r.problem(e.line, "%s is empty or begins with !; put such text into quotes", e.key)
	case len(e.value.Value) > maxValue:
		r.problem(e.line, "%s has more than %d bytes", e.key, maxValue)
	default:
		s := Expand(e.value.Value, r.vars)
		if s == "" {
			r.problem(e.line, "%s is empty", e.key)
		}
		return s
	}
	return ""
}

// tagged reports whether a value begins with !. YAML drops a single one without a trace, and that would turn a command
// such as "! grep error log" into its opposite.
func (r *reader) tagged(n *yaml.Node) bool {
	if n.Style&yaml.TaggedStyle != 0 || n.Line < 1 || n.Line > len(r.lines) {
		return n.Style&yaml.TaggedStyle != 0
	}
	column := 0
	for _, c := range r.lines[n.Line-1] {
		if column++; column == n.Column {
			return c == '!'
		}
	}
	return false
}

// names is text for a value that may also be a list.
func (r *reader) names(e entry) string {
	if !e.given() || e.value.Kind != yaml.SequenceNode {
		return r.text(e)
	}
	var names []string
	for _, item := range r.items(e, e.key, maxGuests) {
		names = append(names, r.text(item))
	}
	if len(e.value.Content) == 0 {
		r.problem(e.line, "%s is empty", e.key)
	}
	return strings.Join(names, ",")
}

// parsed returns the value that parse finds in s, the text of e. It returns otherwise if there is none.
func parsed[T any](r *reader, e entry, s string, otherwise T, parse func(string) (T, error)) T {
	if s == "" {
		return otherwise
	}
	value, err := parse(s)
	if err != nil {
		r.problem(e.line, "%s: %v", e.key, err)
		return otherwise
	}
	return value
}

func parseDuration(s string) (time.Duration, error) {
	d, err := typed.Duration(s)
	if err == nil && (d < 0 || d > injection.MaxTime) {
		return 0, fmt.Errorf("%q is not between 0 and 24h", s)
	}
	return d, err
}

func (r *reader) duration(e entry, otherwise time.Duration) time.Duration {
	return parsed(r, e, r.text(e), otherwise, parseDuration)
}

func parseNumber(s string, least, most int) (int, error) {
	n, err := typed.Int(s)
	if err == nil && (n < int64(least) || n > int64(most)) {
		return 0, fmt.Errorf("%d is not between %d and %d", n, least, most)
	}
	return int(n), err
}

func (r *reader) number(e entry, otherwise, least, most int) int {
	return parsed(r, e, r.text(e), otherwise, func(s string) (int, error) { return parseNumber(s, least, most) })
}

func (r *reader) pattern(e entry) *regexp.Regexp { return parsed(r, e, r.text(e), nil, parsePattern) }

// parsePattern ignores the line break that ends a block of text in YAML, because no line of a console has one.
func parsePattern(s string) (*regexp.Regexp, error) {
	return regexp.Compile(strings.TrimRight(s, "\n"))
}
