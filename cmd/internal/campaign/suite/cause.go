package suite

import "regexp"

// Cause tells a wrong answer from none. No format has a field for that: pytest calls both a failure.
type Cause int

// The causes.
const (
	Unclear   Cause = iota
	Assertion       // the test has got a wrong answer
	Outage          // its client could not reach a service, or that was not ready
	Mixed           // the test speaks of an outage, but may have got a wrong answer
)

// clientException matches a message that begins with an exception by which a library reports an outage.
var clientException = regexp.MustCompile(`^\s*` + inFixture +
	`(socket|http\.client|urllib3|requests|httpx|httpcore|aiohttp|redis|valkey|pymongo|kafka|` +
	`java\.net|io\.lettuce|com\.mongodb|com\.mysql|org\.apache)\.([a-z_\d]+\.)*` +
	`(\w*(Connect(ion|or)?|[Tt]imeout|Disconnected)|Socket|NoRouteToHost|NoHttpResponse|Communications|` +
	`IncompleteRead|ChunkedEncoding|(Remote)?Protocol|Read|MaxRetry|ClientOS|BusyLoading|ReadOnly|` +
	`(Master|Slave)NotFound|(Master|Cluster)Down|AutoReconnect|NotPrimary|NoBrokersAvailable)(Error|Exception)?\b`)

// The texts of clients' errors. They count only as a clause of their own, as in "read the balance: broken pipe".
const (
	// wholeErrors are so short that a sentence of a test may begin with them. They come from Linux, Go, Python and Node.
	wholeErrors = `(?i:connection (refused|reset( by peer)?|timed out)|broken pipe|no route to host|` +
		`network is unreachable)|i/o timeout|context deadline exceeded|(unexpected )?EOF|timed out|` +
		`(Connection(Refused|Reset|Aborted)?|BrokenPipe)Error|socket hang up|fetch failed|(bad|invalid) connection|` +
		`Connection (is closed|terminated unexpectedly)|Socket closed unexpectedly|connection already closed`
	// errorBeginnings come from Node, curl, HTTP, gRPC, etcd, Redis, PostgreSQL, MySQL and pytest-timeout.
	errorBeginnings = `(connect|read|write) E(CONNREFUSED|CONNRESET|PIPE|TIMEDOUT)|curl: \((7|18|28|52|55|56)\)|` +
		`50[234] Server Error|(HTTP Error|The requested URL returned error:) 50[234]|net/http: request canceled|` +
		`rpc error: code = (Unavailable|DeadlineExceeded)|etcdserver: (request timed out|no leader|leader changed)|` +
		`(LOADING|READONLY|MASTERDOWN|CLUSTERDOWN) [A-Z][a-z]|[Ss]erver closed the connection|` +
		`the database system is (starting up|shutting down|in recovery mode|not yet accepting)|timeout expired|` +
		`connection timeout expired|terminating connection due to|SSL SYSCALL error|Connection to \S+ refused|` +
		`Is the server running on|timeout of \d+ms exceeded|Request failed with status code 50[234]|` +
		`\(20(02|03|06|13), ["']|ERROR 20(02|03|06|13) \(|Failed: Timeout \(?>`
)

// inFixture is what pytest puts before the message of a fixture.
const inFixture = `(failed on \w+ with ")?`

var clientError = regexp.MustCompile(`(?m)(^` + inFixture + `|: |\[Errno \d+\] |urlopen error |Error\) |error = )\s*` +
	`((` + wholeErrors + `)([.">)]*\s*$|: | \(Client\.Timeout| \(os error| \[recovered)|` + errorBeginnings + `)`)

// operation matches the words before a client's error if they only begin to say what was tried. The forms are: nothing,
// an exception, "Get()", "could not read", "transfer failed", "read account 17", and that of testify's NoError.
var operation = regexp.MustCompile(`(?i)^[\s:]*` + inFixture + `(panic: )?($|\S*(error|exception)(\s*$|: )|\S+\(\)|` +
	`(failed to|unable to|could not|cannot|unexpected error|lost connection)\b|(\S+ ){1,2}failed($|: )|` +
	`(dial|connect|open|close|ping|get|set|incr|put|post|delete|read|write|send|call|request|query|exec|select|insert|` +
	`update|begin|commit|create|list)( \S+){0,2}($|: )|Error Trace:\s+Error:\s+Received unexpected error)`)

// complaint has the words of a test that compares, and the errors that tests raise by themselves.
var complaint = regexp.MustCompile(`(?i)\b(want(ed)?|expected|twice|duplicate[ds]?|missing|mismatch|stale|wrong|` +
	`but|should|last error)\b|\b(is|are|was|were|has|got) -?\d|\d \w* ?lost|lost \d|!=|` +
	`^\s*` + inFixture + `(java\.lang\.)?((runtime|value)error|(illegalstate)?exception)\b`)

// hint has words that may describe an outage. They never excuse a failure, but they make it doubtful.
var hint = regexp.MustCompile(`(?i)connect|conn(refused|reset|aborted)|time[d -]*out|deadline exceeded|` +
	`broken ?pipe|unavailable|unreachable|\beof|socket|empty reply|bad gateway|` +
	`\b50[0-4] (server|internal)|(status|code|error):? 50[0-4]\b|` +
	`(operational|interface|protocol|read|loading|readonly)error|is loading|starting up|shutting down|in recovery|` +
	`read.only replica|(no|not) ?(master|primary|leader|brokers)|(master|cluster)down`)

func causeOf(message string) Cause {
	quoted := clientError.FindStringIndex(message)
	switch {
	case clientException.MatchString(message),
		quoted != nil && operation.MatchString(message[:quoted[0]]) && !complaint.MatchString(message):
		return Outage
	case quoted != nil || hint.MatchString(message):
		return Mixed
	}
	return Unclear
}
