// Package suite finds out what a run of a user's tests has shown: which tests have run, and how they have failed. It
// starts no process.
package suite

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/protocol/text"
)

const (
	noTests  = "no tests ran"
	noReason = "it has failed"
)

// Run is one run of a command.
type Run struct {
	Command string
	Dir     string // in which it starts
	JUnit   string // the path at which it is asked to leave its file, or a directory of them
	Alone   bool   // no other trial runs in Dir

	before map[string]fs.FileInfo
}

// Report is what a run has shown.
type Report struct {
	Ran      int // tests that were not skipped; 0 if the command does not say
	Failures []Failure
	Problem  string // why the run cannot count as a pass, whatever its exit status
	Unread   bool   // a JUnit file could not be read, so failures may be missing
}

// Failure is a test that has failed.
type Failure struct {
	Test   string // empty: unknown
	Reason string // one line
	Detail string
	Cause  Cause
}

// Begin returns the variables that the command needs.
func (r *Run) Begin() []string {
	r.before = r.candidates()
	env := []string{strings.TrimSpace(
		"PYTEST_ADDOPTS=" + text.Command("--junitxml="+r.JUnit) + " " + os.Getenv("PYTEST_ADDOPTS"))}
	for _, name := range []string{"FERMATA_JUNIT", "GOTESTSUM_JUNITFILE", "JEST_JUNIT_OUTPUT_FILE", "MOCHA_FILE"} {
		env = append(env, name+"="+r.JUnit)
	}
	return env
}

var (
	namedFile = pattern(`[^\s='"]+\.xml\b`)
	pytest    = pattern(`\bpy\.?test(-3)?(\s|$)`)
)

func isXML(name string) bool { return strings.HasSuffix(name, ".xml") }

// candidates returns the files in which the command may report by its own settings.
func (r *Run) candidates() map[string]fs.FileInfo {
	paths := find(r.Dir, isXML)
	found := map[string]fs.FileInfo{}
	named := namedFile().FindAllString(os.ExpandEnv(r.Command+" $PYTEST_ADDOPTS"), -1)
	for _, path := range append(paths, named...) {
		if !filepath.IsAbs(path) {
			path = filepath.Join(r.Dir, path)
		}
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && path != r.JUnit {
			found[path] = info
		}
	}
	return found
}

// End returns the report of a command that has exited, and has printed output.
func (r *Run) End(status int, output string) (report Report) {
	output = colours().ReplaceAllString(output, "")
	found, err := r.readAll(&report)
	if !found {
		report.Problem = problemIn(output)
		report.readGo(output)
	}
	report.Failures = withoutParents(report.Failures)
	switch {
	case err != nil:
		return Report{Problem: err.Error(), Unread: true}
	case len(report.Failures) > 0:
		if line := assertionLine().FindStringSubmatch(output); line != nil && // of a thread, or of a second program
			!slices.ContainsFunc(report.Failures, func(f Failure) bool { return f.Cause != Outage }) {
			report.Failures[0].after(line[1])
		}
	case status >= 2 && status <= 4 && pytest().MatchString(r.Command): // interrupted, internal error, wrong call
		report.Problem = cmp.Or(report.Problem, fmt.Sprint("pytest could not run the tests; exit status ", status))
	case found && report.Ran == 0:
		report.Problem = cmp.Or(report.Problem, noTests)
	case status != 0 && report.Problem == "":
		report.Failures = []Failure{failureIn(output, fmt.Sprint("exit status ", status))}
	}
	return report
}

// readAll reads the JUnit files that the command has written.
func (r *Run) readAll(into *Report) (found bool, _ error) {
	if several := find(r.JUnit, isXML); len(several) > 0 {
		for _, path := range several {
			if err := into.read(path); err != nil && !errors.Is(err, errNoJUnit) {
				return true, err
			}
		}
		return true, nil
	}
	if err := into.read(r.JUnit); errors.Is(err, errNoJUnit) {
		return true, fmt.Errorf("read %s: %w", r.JUnit, err)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return true, err
	}
	now := r.candidates()
	for _, path := range slices.Sorted(maps.Keys(now)) {
		if old := r.before[path]; old != nil && old.ModTime().Equal(now[path].ModTime()) {
			continue
		}
		switch err := into.read(path); {
		case errors.Is(err, errNoJUnit):
		case !r.Alone:
			return true, fmt.Errorf("trials side by side would all write %s; let the tests write $FERMATA_JUNIT", path)
		case err != nil:
			return true, err
		default:
			found = true
		}
	}
	return found, nil
}
