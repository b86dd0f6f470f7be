package yamlwalk

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Problem is a mistake in a file.
type Problem struct {
	Line int    // from 1
	Path string // as in Value
	Text string
	File string // empty: that of Problems
}

// Problems is the error that lists the mistakes in a file.
type Problems struct {
	File    string
	List    []Problem // in the order of their lines
	Omitted int       // number of further problems
}

// Error returns one line per problem: cluster.yaml:12: guests[1].memory: reason.
func (p *Problems) Error() string {
	var lines []string
	for _, one := range p.List {
		what := strings.TrimPrefix(one.Path+": "+one.Text, ": ")
		lines = append(lines, text.Shown(fmt.Sprintf("%s:%d: %s", cmp.Or(one.File, p.File), one.Line, what)))
	}
	if p.Omitted > 0 {
		lines = append(lines, fmt.Sprintf("%s: and %d more problems", p.File, p.Omitted))
	}
	return strings.Join(lines, "\n")
}

// Report collects the problems of one file. The zero value has none.
type Report struct {
	Shown int // the most problems that Err lists; default: 100
	Count int // calls of Add, with repetitions
	list  []Problem
}

// Add records a problem once, even if the same value is checked several times.
func (r *Report) Add(line int, path, format string, args ...any) {
	if r.Count++; r.Hopeless() {
		return
	}
	if p := (Problem{Line: max(line, 1), Path: path, Text: fmt.Sprintf(format, args...)}); !slices.Contains(r.list, p) {
		r.list = append(r.list, p)
	}
}

// Hopeless reports whether so much is wrong that reading on would only take time. Mappings and lists then seem empty.
func (r *Report) Hopeless() bool { return r.Count > 5000 }

// Err returns the Problems inside an error of class invalid, or nil if there are none.
func (r *Report) Err(file string) error {
	if r.Count == 0 {
		return nil
	}
	return fault.Wrap(fault.Invalid, r.Problems(file), "")
}

// Problems returns the problems that were found first.
func (r *Report) Problems(file string) *Problems {
	list := slices.Clone(r.list[:min(cmp.Or(r.Shown, 100), len(r.list))])
	slices.SortStableFunc(list, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	return &Problems{file, list, len(r.list) - len(list)}
}
