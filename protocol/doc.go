// Package protocol has no code. The packages below it hold what coordinators, agents and operators
// must agree on. PROTOCOL.md explains a checkpoint round, and RESTART.md what happens between rounds.
//
// Rules, without clocks or I/O:
//
//	round       a round as two state machines; round/roundsim runs them through random schedules
//	tier        which transient checkpoints exist, who keeps them, and for how long
//	cut         what happens to a frame during a cut
//	fencing     when a node without a lease isolates its guests, and how long a restart waits for that
//	outside     the policies for frames that leave a cluster
//	subnet      the addresses on a network with a gateway
//
// Communication:
//
//	api         the gRPC services Operator, Registry and Node; api/apitest is the contract of Node
//	fault       error classes, with their exit statuses and gRPC codes
//	identity    the certificate authority, roles, and who may call what
//	client      the Go client for operators, tests and other modules
//	python      the Python client, which runs the command line, and its fixtures for pytest
//	attach      a connection to a guest, carried by a call
//	login       the ssh keys of a cluster
//	address     addresses of services
//	guestport   the protocol between a program in a guest and the agent
//
// Small tools:
//
//	typed       sizes, times, hosts and paths as people type them
//	text        text that is safe to show on one line
//	wait        pauses and polling that end with their context
//	timeline    the steps of an operation, for its report, log, metrics and trace
//	thread      a thread that may change its namespaces, because it ends afterwards
//	failpoint   named points at which tests make a process fail
//	mustrun     what a test needs from the machine
package protocol
