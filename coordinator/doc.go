// Package coordinator serves operators and agents. It keeps the record of the clusters,
// decides where guests run, drives checkpoint rounds and restarts, and writes the outcome
// records in the repository.
//
// Several coordinators may run. They elect one leader in etcd, and only the leader serves
// requests that change something. Every write to the store and every call to an agent
// carries its fencing token, so a coordinator that was deposed without noticing cannot
// change anything. The store holds the state that must survive a coordinator. A restart
// needs nothing but the repository.
//
// A Coordinator is the process: it listens, takes part in the election, and wires the
// packages below together. These do the work:
//
//	term         the time of one leader: fenced writes, and one operation for each cluster
//	claim        holds a cluster for a series of operations, or until an operator needs it
//	duty         repeats the periodic work of a term, and knows its last success
//	operation    starts, stops, checkpoints and restarts clusters; a successor can finish each
//	incarnate    replaces the guests of a cluster by those of a plan, for a start or restart
//	keeper       checkpoints, recovers, deletes and verifies without a command
//	tiers        chooses partners, and commits, finds and drains transient checkpoints
//	trickle      has nodes store memory ahead of the next checkpoint
//	job          gives clusters to the attempts of batch jobs
//	nodeadmin    cordons, drains and forgets nodes
//	injections   begins, lists and clears faults in clusters
//	revocation   spreads the list of revoked certificates
//	inventory    knows the nodes and their leases
//	status       answers queries, on every coordinator
//	relay        connects callers to ports and consoles of guests
//	history      records operations and events
//	observe      turns them into metrics and traces
//	web          renders the web page
//	site         runs the site's own commands
//
// These decide, without I/O, as round.Lead in protocol/round does for a round:
//
//	life         the state of a cluster, the events that change it, and how to save it in a hurry
//	pace         how long a checkpoint in progress still needs
//	spec         the specification of a cluster
//	assign       which nodes can run its guests
//	placement    the choice among these nodes
//	cpumodel     the best processor model for a set of nodes
//	schedule     when to take a checkpoint
//	recovery     when to restart a cluster
//	sharing      whether adopted guests share a writable disk
//
// These connect to the nodes, the repository and etcd:
//
//	deploy       creates, releases and destroys guests
//	rounds       drives a round.Lead
//	nodeconn     connections to agents
//	archive      checkpoints, outcomes and claims in the repository
//	record       manifests, to and from the messages of the API
//	hold         how long a start or restart keeps its packs
//	store        the state in etcd, protected by fencing tokens
//	roundstore   the records of rounds in the store
//	leader       the election
//	etcdembed    an etcd inside the coordinator
//
// Invariants:
//
//  1. A cluster has at most one operation at a time.
//  2. No checkpoint of a cluster is deleted while one is taken, restored or verified.
//  3. An operation is recorded in the store before it makes its first call, and is
//     removed in the same transaction that records the resulting state.
//
// No lock is held across a call that can block, or while another lock is held.
package coordinator
