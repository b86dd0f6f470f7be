package spec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// maxProblems bounds the report, for example if the file is not a specification at all.
const maxProblems = 100

// Problem is one error in a specification.
type Problem struct {
	Line int    // from 1
	Path string // of the value, e.g. guests[1].memory; empty: the whole file
	Text string // description of the error
}

// Problems lists all errors in a specification, sorted by line. Decode returns it inside an
// error of class invalid; find it with errors.As.
type Problems struct {
	File    string
	List    []Problem
	Omitted int // number of further problems

	notices []string                        // see Notices
	origin  *Origin                         // nil unless a person has written the file; see Read
	reports int                             // calls of add, with repetitions
	mapped  map[*yaml.Node]map[string]place // results of place.fields, which sees defaults once for each entry
}

// Error returns one line per problem: cluster.yaml:12: guests[1].memory: reason.
func (p *Problems) Error() string {
	var b strings.Builder
	for i, one := range p.List {
		if i > 0 {
			b.WriteByte('\n')
		}
		fmt.Fprintf(&b, "%s:%d: ", p.File, one.Line)
		if one.Path != "" {
			fmt.Fprintf(&b, "%s: ", one.Path)
		}
		b.WriteString(one.Text)
	}
	if p.Omitted > 0 {
		fmt.Fprintf(&b, "\n%s: and %d more problems", p.File, p.Omitted)
	}
	return b.String()
}

// add records a problem once, even if the same value is checked for several guests of one
// template.
func (p *Problems) add(line int, path, format string, args ...any) {
	p.reports++
	one := Problem{Line: line, Path: path, Text: fmt.Sprintf(format, args...)}
	if slices.Contains(p.List, one) {
		return
	}
	if len(p.List) == maxProblems {
		p.Omitted++
		return
	}
	p.List = append(p.List, one)
}

// hopeless reports whether so much is wrong that decoding more guests would only take time.
func (p *Problems) hopeless() bool { return p.reports > 50*maxProblems }

func (p *Problems) sort() {
	slices.SortStableFunc(p.List, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
}
