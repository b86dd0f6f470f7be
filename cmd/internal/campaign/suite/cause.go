package suite

import (
	"regexp"
	"strings"
	"sync"
)

// Cause tells a wrong answer from none. No format has a field for that: pytest calls both a failure.
type Cause int

// The causes.
const (
	Unclear   Cause = iota
	Assertion       // the test has got a wrong answer
	Outage          // its client could not reach a service, or that was not ready
	Mixed           // the test speaks of an outage, but may have got a wrong answer
)

// pattern compiles an expression at its first use, because most commands of fermata read no tests' results.
func pattern(expression string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expression) })
}

const (
	between = `[\s:;,.()\[\]<>"'\\]`
	known   = `(` + outageTexts + `|` + clientWords + `|` + operation + `)`
)

var (
	outageType = pattern(`^\s*(failed on \w+ with ")?(` + outageTypes + `)(:|\n|"?$)`)
	outageText = pattern(`(?i)\b(` + outageTexts + `)(\W|$)`)
	allKnown   = pattern(`(?i)^` + between + `*(` + known + `(` + between + `+|$))+$`)
)

// hint has words that may describe an outage. They never excuse a failure, but they make it doubtful.
var hint = pattern(`(?i)connect|conn(refused|reset|aborted)|time[d -]*out|deadline exceeded|` +
	`broken ?pipe|unavailable|unreachable|\beof|socket|empty reply|bad gateway|` +
	`\b50[0-4] (server|internal)|(status|code|error):? 50[0-4]\b|` +
	`(operational|interface|protocol|read|loading|readonly)error|is loading|starting up|shutting down|in recovery|` +
	`read.only replica|(no|not) ?(master|primary|leader|brokers)|(master|cluster)down`)

// maxMessage is how much of a message is searched, in bytes. That of an assertion may have megabytes.
const maxMessage = 8 << 10

// causeOf judges one message, with all its lines.
func causeOf(message string) Cause {
	if len(message) > maxMessage {
		message = message[:maxMessage] + " …" // an unknown word
	}
	message = goPlace().ReplaceAllString(message, "")
	quoted := outageText().MatchString(message)
	switch {
	case outageType().MatchString(message), quoted && allKnown().MatchString(message):
		return Outage
	case quoted || hint().MatchString(message):
		return Mixed
	}
	return Unclear
}

// interruption matches what Python's libraries handle by themselves: a call that has timed out, or a reply cut short.
var interruption = pattern(`^\s*((asyncio\.exceptions\.)?(Cancelled|Timeout)Error|anyio\.BrokenResourceError|` +
	`ValueError: invalid literal for int\(\) with base 16: b'')\s*$`)

// after weighs something that the test has said before it failed. An outage of its clean-up must not hide a finding.
func (f *Failure) after(earlier string) {
	if f.Cause == Outage && causeOf(earlier) != Outage && !interruption().MatchString(earlier) {
		f.Reason, f.Cause = inOneLine(earlier)+"; later "+f.Reason, Mixed
	}
}

func inOneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
