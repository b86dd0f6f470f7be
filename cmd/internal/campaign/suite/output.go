package suite

import (
	"regexp"
	"strings"
)

// The patterns in this file read what test runners print. They matter only if there is no JUnit file.
var (
	colours = regexp.MustCompile("\x1b\\[[0-9;]*m")
	// The forms are those of Python, Mocha and Node, of Node's TAP, of Jest, and of Rust.
	assertionLine = regexp.MustCompile(`(?m)^(?:E )?[ \t]*(AssertionError\b.*|code: 'ERR_ASSERTION'|` +
		`expect\(received\).*|assertion (?:` + "`.*`" + ` )?failed.*)`)
	noPythonTests = regexp.MustCompile(`(?m)^(=+ )?no tests ran in |^Ran 0 tests in `)
	goPackage     = regexp.MustCompile(`(?m)^(?:ok  |\?   |FAIL)\t\S+.*`)
	goTest        = regexp.MustCompile(`^ *(?:=== (?:RUN|CONT|NAME)|--- (FAIL|PASS|SKIP):) +(\S+)`)
)

// problemIn says why the output is not that of any tests, or returns "".
func problemIn(output string) string {
	packages, idle := goPackage.FindAllString(output, -1), 0
	for _, line := range packages {
		if strings.HasSuffix(line, "[build failed]") || strings.HasSuffix(line, "[setup failed]") {
			return "the tests could not be built"
		} else if strings.Contains(line, "[no test") {
			idle++
		}
	}
	if idle > 0 && idle == len(packages) || noPythonTests.MatchString(output) {
		return noTests
	}
	return ""
}

// goFailures returns the failed tests of "go test", each with what it has logged.
func goFailures(output string) (all []Failure) {
	var failed []string
	logs, test := map[string][]string{}, ""
	for line := range strings.Lines(output) {
		if found := goTest.FindStringSubmatch(line); found != nil {
			if test = found[2]; found[1] == "FAIL" {
				failed = append(failed, test)
			}
		} else if strings.HasPrefix(line, "    ") || strings.HasPrefix(line, "panic: ") {
			logs[test] = append(logs[test], line)
		}
	}
	for i, test := range failed {
		log := strings.Join(logs[test], "")
		if log == "" && i+1 < len(failed) && strings.HasPrefix(failed[i+1], test+"/") { // only a part of it has
			continue
		}
		reason := lastMessage(log)
		all = append(all, Failure{Test: test, Reason: reason, Detail: log, Cause: causeOf(reason)})
	}
	return all
}

var goMessage = regexp.MustCompile(`(?m)^ +\S+\.go:\d+:|^panic: `)

// lastMessage returns the last entry in the log of a Go test. Earlier ones may report errors that the test retried.
func lastMessage(log string) string {
	all := goMessage.FindAllStringIndex(log, -1)
	if len(all) == 0 {
		return "it has failed"
	}
	return strings.Join(strings.Fields(log[all[len(all)-1][0]:]), " ")
}

// failureIn describes a command that has failed without naming a test.
func failureIn(output, reason string) Failure {
	if line := assertionLine.FindStringSubmatch(output); line != nil {
		return Failure{Reason: line[1], Detail: output, Cause: Assertion}
	}
	lines := strings.Split(strings.TrimSpace(output), "\n") // earlier ones may report errors that the test retried
	return Failure{Reason: reason, Detail: output, Cause: causeOf(lines[len(lines)-1])}
}
