package suite

import (
	"cmp"
	"slices"
	"strings"
)

// The patterns in this file read what test runners print. They matter only if there is no JUnit file.
var (
	colours = pattern("\x1b\\[[0-9;]*m")
	// The forms are those of Python, Mocha and Node, of Node's TAP, of Jest, and of Rust.
	assertionLine = pattern(`(?m)^(?:E )?[ \t]*(AssertionError\b.*|code: 'ERR_ASSERTION'|` +
		`expect\(received\).*|assertion (?:` + "`.*`" + ` )?failed.*)`)
	noPythonTests = pattern(`(?m)^(=+ )?no tests ran in |^Ran 0 tests in `)
	goPackage     = pattern(`(?m)^(?:ok  |\?   |FAIL)\t\S+.*`)
	goTest        = pattern(`^ *(?:=== (?:RUN|CONT|NAME)|--- (FAIL|PASS|SKIP):) +(\S+)`)
)

// problemIn says why the output is not that of any tests, or returns "".
func problemIn(output string) string {
	packages, idle := goPackage().FindAllString(output, -1), 0
	for _, line := range packages {
		if strings.HasSuffix(line, "[build failed]") || strings.HasSuffix(line, "[setup failed]") {
			return "the tests could not be built"
		} else if strings.Contains(line, "[no test") {
			idle++
		}
	}
	if idle > 0 && idle == len(packages) || noPythonTests().MatchString(output) {
		return noTests
	}
	return ""
}

// readGo adds what "go test" has printed. That names the tests that pass only with -v.
func (r *Report) readGo(output string) {
	var skipped bool
	for _, one := range goPackage().Split(output, -1) { // packages may have tests of the same name
		skipped = r.readGoPackage(one) || skipped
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
	for i, test := range failed {
		log := strings.Join(logs[test], "")
		if log == "" && i+1 < len(failed) && strings.HasPrefix(failed[i+1], test+"/") { // only a part of it has
			continue
		}
		r.Failures = append(r.Failures, goFailure(test, log))
	}
	return skipped
}

var (
	goMessage = pattern(`(?m)^ +\S+\.go:\d+:|^panic: `)
	// goPlace finds the names of files and, in testify's messages, of tests. They may sound like an outage.
	goPlace = pattern(`(?m)\S+\.go:\d+|^\s*(Test:|--- FAIL:) .*`)
)

// goFailure reads the log of a Go test, which does not say which of its entries have made the test fail.
func goFailure(test, log string) Failure {
	f := Failure{Test: test, Reason: "it has failed", Detail: log}
	for _, at := range slices.Backward(goMessage().FindAllStringIndex(log, -1)) {
		if entry := log[at[0]:]; len(log) == len(f.Detail) { // the last one
			f.Reason, f.Cause = inOneLine(entry), causeOf(goPlace().ReplaceAllString(entry, ""))
		} else {
			f.after(entry)
		}
		log = log[:at[0]]
	}
	return f
}

// failureIn describes a command that has failed without naming a test.
func failureIn(output, reason string) Failure {
	if line := assertionLine().FindStringSubmatch(output); line != nil {
		return Failure{Reason: line[1], Detail: output, Cause: Assertion}
	}
	f := Failure{Reason: reason, Detail: output}
	said := messagesIn(output)
	for i, message := range slices.Backward(said) {
		if i == len(said)-1 {
			f.Cause = causeOf(message)
		} else {
			f.after(message)
		}
	}
	return f
}

const duringHandling = "During handling of the above exception, another exception occurred:"

var (
	// stack matches the lines around exceptions in the traces of Python, Node and Java.
	stack = pattern(`(?m)^(Traceback \(most recent call last\):(\n  .*)*|` + duringHandling +
		`|The above exception was the direct cause of the following exception:|[ \t]+at .*(:\d+\)?|<anonymous>\)))$`)
	// oneMessage matches a line and those that continue it, as libpq writes them.
	oneMessage = pattern(`\S.*(\n\t.*)*`)
)

func messagesIn(output string) []string {
	return oneMessage().FindAllString(stack().ReplaceAllString(output, ""), -1)
}
