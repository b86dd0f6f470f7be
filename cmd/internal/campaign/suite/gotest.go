package suite

import (
	"cmp"
	"slices"
	"strings"
)

var (
	goPackage = pattern(`(?m)^(?:ok  |\?   |FAIL)\t\S+.*`)
	goTest    = pattern(`^ *(?:=== (?:RUN|CONT|NAME)|--- (FAIL|PASS|SKIP):) +(\S+)`)
	// goEnd matches the end of a package that has failed, if its TestMain has nothing to add.
	goEnd = pattern(`\nFAIL\n((exit status|coverage:) .*\n)*$`)
	// goSilence matches the log of a test that has said nothing.
	goSilence = pattern(`^(\s*(===|---) .*)*\s*$`)
)

// readGo adds what "go test" has printed. That names the tests that pass only with -v.
func (r *Report) readGo(output string) {
	var skipped, aborted bool
	ends := goPackage().FindAllString(output, -1)
	for i, one := range goPackage().Split(output, -1) { // packages may have tests of the same name
		named := len(r.Failures)
		skipped = r.readGoPackage(one) || skipped
		if i < len(ends) && strings.HasPrefix(ends[i], "FAIL") {
			aborted = aborted || len(r.Failures) == named || !goEnd().MatchString(one)
		}
	}
	if aborted && len(r.Failures) > 0 { // a panic, log.Fatal or -timeout leave tests without a result
		r.Failures = append(r.Failures, Failure{Reason: "a package may have failed outside its tests", Cause: Mixed})
	} else if aborted && r.Problem == "" {
		r.Failures = []Failure{failureIn(output, "a package has failed outside its tests")}
	}
	if skipped && r.Ran == 0 {
		r.Problem = cmp.Or(r.Problem, noTests)
	}
}

func (r *Report) readGoPackage(output string) (skipped bool) {
	var failed []string
	logs, test := map[string][]string{}, ""
	for line := range strings.Lines(output) {
		if found := goTest().FindStringSubmatch(line); found != nil {
			switch test = found[2]; found[1] {
			case "FAIL":
				r.Ran, failed = r.Ran+1, append(failed, test)
			case "PASS":
				r.Ran++
			case "SKIP":
				skipped = true
			}
		} else if strings.HasPrefix(line, "    ") || strings.HasPrefix(line, "panic: ") {
			logs[test] = append(logs[test], line)
		}
	}
	for _, test := range failed {
		r.Failures = append(r.Failures, goFailure(test, strings.Join(logs[test], "")))
	}
	return skipped
}

// withoutParents drops the Go tests that have only failed because a subtest has. One with a log is doubtful.
func withoutParents(all []Failure) (kept []Failure) {
	parents := map[string]bool{}
	for _, f := range all {
		for i, c := range f.Test {
			if c == '/' {
				parents[f.Test[:i]] = true
			}
		}
	}
	for _, f := range all {
		if f.Cause == Unclear && parents[f.Test] {
			if f.Reason == noReason && goSilence().MatchString(f.Detail) {
				continue
			}
			f.Cause = Mixed
		}
		kept = append(kept, f)
	}
	return kept
}

var (
	goMessage = pattern(`(?m)^ +\S+\.go:\d+:|^panic: `)
	// goPlace finds the names of files and, in testify's messages, of tests. They may sound like an outage.
	goPlace = pattern(`(?m)\S+\.go:\d+|^\s*(Test:|--- FAIL:) .*`)
)

// goFailure reads the log of a Go test, which does not say which of its entries have made the test fail.
func goFailure(test, log string) Failure {
	f := Failure{Test: test, Reason: noReason, Detail: log}
	for _, at := range slices.Backward(goMessage().FindAllStringIndex(log, -1)) {
		if entry := log[at[0]:]; len(log) == len(f.Detail) { // the last one
			f.Reason, f.Cause = inOneLine(entry), causeOf(entry)
		} else if f.Cause == Unclear && causeOf(entry) == Outage { // the last entry may be that of a clean-up
			f.Cause = Mixed
		} else {
			f.after(entry)
		}
		log = log[:at[0]]
	}
	return f
}
