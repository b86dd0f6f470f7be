package suite

import "regexp"

// Cause tells a wrong answer from none. No format has a field for that: pytest calls both a failure.
type Cause int

// The causes.
const (
	Unclear   Cause = iota
	Assertion       // the test has got a wrong answer
	Outage          // it could not reach a service, or that was not ready
	Mixed           // the test reports an outage, and possibly a wrong answer
)

// outage has the words of sockets and HTTP, and those of the clients of Redis, PostgreSQL, MySQL, MongoDB and Kafka.
var outage = regexp.MustCompile(`(?i)connect|conn(refused|reset|aborted)|time[d -]*out|deadline exceeded|` +
	`broken ?pipe|unavailable|unreachable|\beof|socket|empty reply|bad gateway|` +
	`\b50[0-4] (server|internal)|(status|code|error):? 50[0-4]\b|` +
	`(operational|interface|protocol|read|loading|readonly)error|is loading|starting up|shutting down|in recovery|` +
	`read.only replica|(no|not) ?(master|primary|leader|brokers)|(master|cluster)down`)

// complaint has the words of a test that compares, and the errors that tests raise by themselves.
var complaint = regexp.MustCompile(`(?i)\b(want(ed)?|expected|twice|duplicate[ds]?|missing|mismatch|stale|wrong)\b|` +
	`\d \w* ?lost|lost \d|!=|^\s*(java\.lang\.)?((runtime|value)error|(illegalstate)?exception)\b`)

// cutShort is how clients of HTTP describe a body that has not arrived whole.
var cutShort = regexp.MustCompile(`more expected|bytes, expected`)

func causeOf(message string) Cause {
	switch {
	case !outage.MatchString(message):
		return Unclear
	case complaint.MatchString(cutShort.ReplaceAllString(message, "")):
		return Mixed
	}
	return Outage
}
