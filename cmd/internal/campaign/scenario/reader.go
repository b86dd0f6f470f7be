package scenario

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/internal/yamlwalk"
	"fermata/protocol/injection"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const maxValue = 16 << 10 // bytes

// reader turns the entries of a file into values, and collects its problems.
type reader struct {
	yamlwalk.Report
	file   string
	source sourceText
	vars   map[string]string

	warnings []string
}

func (r *reader) problem(line int, format string, args ...any) {
	r.Add(line, "", "%s", text.Clip(fmt.Sprintf(format, args...), 400))
}

func (r *reader) err() error { return r.Err(r.file) }

// entry is a value whose Key is what messages call it, and whose Line is that of its key.
type entry = yamlwalk.Value

// entries returns the entries of a mapping in their order.
func (r *reader) entries(of entry) (all []entry) {
	for _, e := range of.Entries() {
		if e.Line = e.KeyLine; e.Null() {
			r.problem(e.Line, "%s has no value (within { }, put text with commas into quotes)", e.Key)
		} else {
			all = append(all, e)
		}
	}
	return all
}

// fields returns the entries of a mapping by their keys, which must be among those that known lists.
func (r *reader) fields(of entry, known string) map[string]entry {
	keys, found := strings.Fields(known), map[string]entry{}
	for _, e := range r.entries(of) {
		if dashed := strings.ReplaceAll(e.Key, "_", "-"); slices.Contains(keys, dashed) {
			e.Key = dashed
		}
		if of.Knows(e, keys) {
			found[e.Key] = e
		}
	}
	return found
}

// items returns the elements of a list, which messages call what. A mapping counts as a list of one.
func (r *reader) items(of entry, what string, limit int) []entry {
	if of.Is(yaml.MappingNode) {
		of.Key, of.Line = what, of.Node.Line
		return []entry{of}
	}
	all := of.Items(limit)
	for i := range all {
		all[i].Key = what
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
	switch s, ok := e.Text(maxValue); {
	case !ok:
	case r.source.tagged(e.Node) || strings.TrimSpace(s) == "":
		r.problem(e.Line, "%s is empty or begins with !; put such text into quotes", e.Key)
	default:
		r.warnOfQuotes(e, s)
		s = Expand(s, r.vars)
		if s == "" {
			r.problem(e.Line, "%s is empty", e.Key)
		}
		return s
	}
	return ""
}

// warnOfQuotes notes a value whose quotes an editor has probably replaced.
func (r *reader) warnOfQuotes(e entry, s string) {
	if e.Node.Style != 0 || strings.IndexAny(s, "“”„‘’«") != 0 {
		return
	}
	warning := fmt.Sprintf("%s:%d: %s has typographic quotes, which count as part of its text; use straight ones",
		r.file, e.Line, e.Key)
	if !slices.Contains(r.warnings, warning) { // aliases repeat a value
		r.warnings = append(r.warnings, warning)
	}
}

// names is text for a value that may also be a list.
func (r *reader) names(e entry) string {
	if !e.Is(yaml.SequenceNode) {
		return r.text(e)
	}
	var names []string
	for _, item := range r.items(e, e.Key, maxGuests) {
		names = append(names, r.text(item))
	}
	if len(e.Node.Content) == 0 {
		r.problem(e.Line, "%s is empty", e.Key)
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
		r.problem(e.Line, "%s: %v", e.Key, err)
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

func (r *reader) boolean(e entry) bool { return parsed(r, e, r.text(e), false, typed.Bool) }

// list returns the elements of a list of single values. One value counts as a list.
func (r *reader) list(of entry) []entry {
	if of.Is(yaml.ScalarNode) {
		return []entry{of}
	}
	return r.items(of, of.Key, maxSteps)
}

func (r *reader) patterns(of entry) (all []*regexp.Regexp) {
	for _, e := range r.list(of) {
		all = append(all, r.pattern(e))
	}
	return all
}

func (r *reader) globs(of entry) (all []string) {
	for _, e := range r.list(of) {
		all = append(all, parsed(r, e, r.text(e), "", func(s string) (string, error) {
			_, err := filepath.Match(s, "")
			return s, err
		}))
	}
	return all
}

// parsePattern ignores the line break that ends a block of text in YAML, because no line of a console has one.
func parsePattern(s string) (*regexp.Regexp, error) {
	return regexp.Compile(strings.TrimRight(s, "\n"))
}
