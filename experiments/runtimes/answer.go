package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/tools/txtar"
)

// answer is what the probe has printed: a value for the name of each fact. It is empty if the probe has not run.
type answer map[string]string

// probed returns the complete answers in some output by their labels, and the guests that have given them.
func probed(output string) (answers map[string]answer, hosts map[string]string) {
	answers, hosts = map[string]answer{}, map[string]string{}
	label, current := "", answer{}
	for line := range strings.Lines(output) {
		_, fact, isFact := strings.Cut(strings.TrimRight(line, "\r\n"), "probe| ")
		switch name, value, _ := strings.Cut(fact, " "); {
		case !isFact:
		case name == "begin":
			label, current = value, answer{}
		case name == "end":
			answers[label], hosts[label] = current, value
		case current[name] != "": // a variable that is there twice
			current[name] += " and " + value
		default:
			current[name] = value
		}
	}
	return answers, hosts
}

// unlike returns the names of the facts that differ, in order.
func (a answer) unlike(b answer) []string {
	both := answer{}
	maps.Copy(both, a)
	maps.Copy(both, b)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), func(name string) bool {
		own, has := a[name]
		other, hasToo := b[name]
		return own == other && has == hasToo
	})
}

// contrast returns a line for each fact that differs.
func contrast(got, want answer) (lines []string) {
	shown := func(a answer, name string) string {
		if value, has := a[name]; has {
			return value
		}
		return "(unset)"
	}
	for _, name := range got.unlike(want) {
		lines = append(lines, fmt.Sprintf("%s: got %s, want %s", name, shown(got, name), shown(want, name)))
	}
	return lines
}

// record has the answers of the real run-times for one image, by the names of their questions.
type record map[string]answer

const refusal = "(the probe has not run)\n"

func (r record) encode() []byte {
	var archive txtar.Archive
	for _, question := range slices.Sorted(maps.Keys(r)) {
		var text []byte
		for _, name := range slices.Sorted(maps.Keys(r[question])) {
			text = fmt.Appendln(text, strings.TrimSpace(name+" "+r[question][name]))
		}
		if text == nil {
			text = []byte(refusal)
		}
		archive.Files = append(archive.Files, txtar.File{Name: question, Data: text})
	}
	return txtar.Format(&archive)
}

// recorded returns what the directory answers has for an image.
func recorded(i image) (record, error) {
	text, err := files.ReadFile("answers/" + i.name + ".txt")
	r := record{}
	for _, f := range txtar.Parse(text).Files {
		r[f.Name] = answer{}
		for line := range strings.Lines(strings.TrimSuffix(string(f.Data), refusal)) {
			name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			r[f.Name][name] = value
		}
	}
	return r, err
}
