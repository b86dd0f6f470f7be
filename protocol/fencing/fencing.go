// Package fencing holds the rule that keeps two incarnations of a cluster from reaching the world at
// the same time.
//
// A node holds a lease for each of its clusters. It counts the lease from the moment at which it sent
// the registration that was answered last. The coordinator counts from the later moment at which it
// accepted that registration. A node whose lease has expired fences its guests (StateAt), and the
// coordinator waits for that before it creates new ones (Wait). Neither reads the other's clock
// (C. Gray and D. Cheriton, Leases, SOSP 1989).
package fencing

import (
	"fmt"
	"slices"
	"time"
)

// Policy says what a node does to the guests of a cluster when their lease has expired. A larger value
// does more. The numbers are part of the protocol between an agent and its data plane.
type Policy uint8

// The policies.
const (
	Off     Policy = iota // nothing
	Isolate               // cut the guests off from everything outside their cluster, until the lease is renewed
	End                   // isolate them, and end them after endAfter leases
)

var names = []string{Off: "off", Isolate: "isolate", End: "end"}

// Names returns the names of all policies in specifications and reports, indexed by Policy.
func Names() []string { return slices.Clone(names) }

// String returns the name of the policy.
func (p Policy) String() string {
	if int(p) >= len(names) {
		return fmt.Sprintf("policy %d", uint8(p))
	}
	return names[p]
}

// State is what a node has done to the guests of a cluster.
type State uint8

// The states, in the order in which guests reach them.
const (
	Connected State = iota
	Isolated
	Ended
)

// endAfter is the age of a lease, in its own lengths, at which End ends guests. With the defaults, a
// dead leader is replaced within one length, and that must not cost any guests.
const endAfter = 3

// What Wait assumes about a node.
const (
	// Reaction is the longest time from the end of a lease until the node has acted.
	Reaction = 500 * time.Millisecond
	// Drift says how slow its clock may be: one part in Drift. Quartz clocks err by one in 10,000.
	Drift = 50
)

// StateAt returns the state in which a node must keep guests whose lease of length ttl has this age.
func (p Policy) StateAt(age, ttl time.Duration) State {
	switch {
	case p == Off || age < ttl:
		return Connected
	case p == Isolate || age < endAfter*ttl:
		return Isolated
	default:
		return Ended
	}
}

// Wait returns the age of a lease of length ttl, by the coordinator's clock, at which the node has done
// all that the policy demands.
func (p Policy) Wait(ttl time.Duration) time.Duration {
	switch p {
	case Off:
		return 0
	case End:
		ttl *= endAfter
	}
	return ttl + ttl/Drift + Reaction
}
