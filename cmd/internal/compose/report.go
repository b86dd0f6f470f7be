package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
)

// report collects what a user must hear of a project.
type report struct {
	places
	problems, warnings []yamlwalk.Problem
}

func (n node) problem(k key, text string) yamlwalk.Problem {
	return yamlwalk.Problem{File: n.file.name, Line: n.line, Path: k.String(), Text: text}
}

func (r *report) refuse(k key, format string, args ...any) {
	r.problems = append(r.problems, r.find(k).problem(k, fmt.Sprintf(format, args...)))
}

func (r *report) warn(k key, format string, args ...any) {
	r.warnings = append(r.warnings, r.find(k).problem(k, fmt.Sprintf(format, args...)))
}

func (r *report) sorted(list []yamlwalk.Problem) *yamlwalk.Problems {
	const most = 100
	slices.SortFunc(list, func(a, b yamlwalk.Problem) int {
		return cmp.Or(cmp.Compare(a.File, b.File), a.Line-b.Line, cmp.Compare(a.Path, b.Path), cmp.Compare(a.Text, b.Text))
	})
	list = slices.Compact(list) // replicas have the same ones
	return &yamlwalk.Problems{File: r.files[0].name, List: list[:min(len(list), most)], Omitted: max(len(list)-most, 0)}
}

func (r *report) err() error {
	if len(r.problems) == 0 {
		return nil
	}
	return fault.Wrap(fault.Invalid, r.sorted(r.problems), "")
}

func (r *report) notices() (all []string) {
	for line := range strings.Lines(r.sorted(r.warnings).Error()) {
		all = append(all, "warning: "+strings.TrimSuffix(line, "\n"))
	}
	return all
}
