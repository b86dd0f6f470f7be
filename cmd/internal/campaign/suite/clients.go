package suite

// The patterns in this file are all that a message may consist of if it is to count as an outage. A client that is
// missing here makes a trial inconclusive, and never makes it pass.

// outageTypes are the exceptions by which libraries report an outage. Only they may have any message.
const outageTypes = `(socket|http\.client|urllib3|requests|httpx|httpcore|aiohttp|redis|valkey|pymongo|kafka|` +
	`java\.net|io\.lettuce|com\.mongodb|com\.mysql|org\.apache)\.([a-z_\d]+\.)*` +
	`((New|Client|Jedis|Redis|Kafka|Http|HttpHost)?Connect(ion|or)?|ConnectionFailure|(Remote|Server)Disconnected|` +
	`(Connect(ion)?|Read|Write|Pool|Socket|Server|ServerSelection|Network|Kafka|Http|RedisCommand|Mongo)?[Tt]imeout|` +
	`Socket|NoRouteToHost|NoHttpResponse|Communications|IncompleteRead|ChunkedEncoding|(Remote)?Protocol|Read|MaxRetry|` +
	`ClientOS|BusyLoading|ReadOnly|(Master|Slave)NotFound|(Master|Cluster)Down|AutoReconnect|NotPrimary|` +
	`InvalidChunkLength|NoBrokersAvailable)(Error|Exception)?`

// address is where tests find a published port.
const address = `["']?(https?://[^\s"']+|localhost|(\d+\.){3}\d+|\[?::1\]?)["']?((:|, )\d+)?`

// outageTexts are the errors of clients.
const outageTexts = `connection (refused|reset( by peer)?|timed out)|broken pipe|no route to host|` + // Linux
	`network is unreachable|` +
	// Python
	`(Connection(Refused|Reset|Aborted)?|BrokenPipe)Error(\(\d+)?|Connect call failed|` +
	`(TimeoutError:|urlopen error|The (read|write) operation) timed out|` +
	// Go, gRPC and etcd
	`i/o timeout|context deadline exceeded|(unexpected )?EOF|(bad|invalid) connection|net/http: request canceled|` +
	`http: server closed idle connection|rpc error: code = (Unavailable|DeadlineExceeded)|` +
	`etcdserver: (request timed out|no leader|leader changed)|` +
	// Node
	`E(CONNREFUSED|CONNRESET|PIPE|TIMEDOUT)|socket hang up|fetch failed|Socket closed unexpectedly|` +
	`Connection (is closed|terminated unexpectedly)|timeout of \d+ms exceeded|` +
	// HTTP
	`curl: \((7|18|28|52|55|56)\)|50[234] Server Error|` +
	`(HTTP Error|The requested URL returned error:|Request failed with status code) 50[234]|` +
	// Redis
	`LOADING (Redis|Valkey) is loading the dataset in memory|READONLY You can't write against a read only replica|` +
	`MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'|CLUSTERDOWN The cluster is down|` +
	// PostgreSQL
	`server closed the connection( unexpectedly)?|(connection )?timeout expired|connection already closed|` +
	`the database system is (starting up|shutting down|in recovery mode|not yet accepting connections)|` +
	`terminating connection due to (administrator command|unexpected postmaster exit)|SSL SYSCALL error: EOF detected|` +
	`connection to server was lost|Connection to ` + address + ` refused|` +
	// MySQL
	`(Can't connect|Lost connection) to (MySQL )?server( during query)?|(MySQL )?server has gone away`

// clientWords are what clients and test runners put around these errors.
const clientWords = `(at |on |to |for url: )?` + address + `(->` + address + `)?|(Errno|os error|port) \d+|` +
	`timed out|err(or)?( =)?|fatal|failed|failure|testCodeFailure|failed on (setup|teardown) with|` +
	// Python and Node
	`(OS|Timeout|Type|Axios)Error|(urllib\.error|requests\.exceptions)\.(URL|HTTP)Error|urlopen error|` +
	`(psycopg2?|pymysql\.err|MySQLdb|sqlalchemy\.exc)\.(Operational|Interface)Error|Background on this error at|` +
	`psycopg2?\.errors\.(AdminShutdown|ConnectionTimeout)|\[(SQL: [^\]]*|parameters: .*)\]|Multiple exceptions|` +
	// Go, testify and gRPC
	`panic|recovered|repanicked|tcp[46]?( :\d+)?|driver|pq|\x60((host|user|database)=[\w.-]* ?)+\x60|` +
	`Client\.Timeout (exceeded while awaiting headers|or context cancellation while reading body)|Messages|` +
	`Error Trace|(Received )?unexpected error|desc =|transport|(lost )?connection|Error while dialing|` +
	`error reading (from server|server preface)|failed to write client preface|use of closed network connection|` +
	`(received context error )?while waiting for (connection|connections to become ready|new LB policy update)|` +
	// HTTP
	`curl: \(22\)|after \d+ (ms|milliseconds)( with \d+( out of \d+)? bytes received)?|` +
	`Operation|Empty reply from server|` +
	`transfer closed with \d+ bytes remaining to read|Bad Gateway|Service (Temporarily )?Unavailable|Gateway Time-?out|` +
	// PostgreSQL and MySQL
	`psql|org\.postgresql\.util\.PSQLException|connection to server|consuming input failed|SQLSTATE 57P0[123]|` +
	`Is the server running on that host and accepting TCP/IP connections\?|` +
	`This probably means the server terminated abnormally\s+before or while processing the request|` +
	`Check that the hostname and port are correct and that the postmaster is accepting TCP/IP connections|` +
	`DETAIL: +Consistent recovery state has not been yet reached|20(02|03|06|13)|HY000`

// operation is how a test says what it has tried, as in "could not read account 17" or "GetBalance()".
const operation = `((failed to|unable to|could not|couldn't|cannot) )?((client|conn|db|tx)\.)?` +
	`(dial|connect|open|close|ping|get|set|incr|put|post|delete|read|write|send|recv|receive|call|request|query|exec|` +
	`select|insert|update|begin|commit|create|list|fetch|add|transfer|publish)( to| from)?( the| an?)?` +
	`( ?(account|balance|body|counter|data|database|item|key|message|order|record|redis|request|response|row|server|` +
	`transaction|user|value)s?)?( [a-z]?\d+)?`
