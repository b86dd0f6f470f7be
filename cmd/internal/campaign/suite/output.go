package suite

import (
	"slices"
	"strings"
)

// The patterns in this file read what test runners print.
var (
	colours = pattern("\x1b\\[[0-9;]*m")
	// The forms are those of Python, Mocha and Node, of Node's TAP, of Jest, and of Rust.
	assertionLine = pattern(`(?m)^(?:E )?[ \t]*(AssertionError\b.*|code: 'ERR_ASSERTION'|` +
		`expect\(received\).*|assertion (?:` + "`.*`" + ` )?failed.*)`)
	noPythonTests = pattern(`(?m)^(=+ )?no tests ran in |^Ran 0 tests in `)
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

// chained is what Python writes between two exceptions.
const chained = `During handling of the above exception, another exception occurred:|` +
	`The above exception was the direct cause of the following exception:`

var (
	chain = pattern(chained)
	// stack matches the lines around exceptions in the traces of Python, Node and Java.
	stack = pattern(`(?m)^(Traceback \(most recent call last\):(\n  .*)*|` + chained +
		`|[ \t]+at .*(:\d+\)?|<anonymous>\)))$`)
	// oneMessage matches a line and those that continue it, as libpq writes them.
	oneMessage = pattern(`\S.*(\n\t.*)*`)
)

func messagesIn(output string) []string {
	return oneMessage().FindAllString(stack().ReplaceAllString(output, ""), -1)
}
