// Package outside defines what happens to frames that guests send out of their cluster through an
// uplink.
package outside

import (
	"fmt"
	"slices"
)

// Policy is the policy of an uplink for outgoing frames. Incoming frames are delivered under every
// policy. The numbers are part of the protocol between an agent and its data plane.
type Policy uint8

const (
	// Drop drops all outgoing frames. It is the default.
	Drop Policy = iota
	// Allow sends outgoing frames at once.
	Allow
	// Hold holds an outgoing frame until a checkpoint that covers it is durable: one whose cut the
	// sender passed after sending the frame. Nobody outside ever sees a frame that a restart from the
	// newest checkpoint would undo. This is the output commit of Strom and Yemini, Optimistic Recovery
	// in Distributed Systems, ACM TOCS 3(3), 1985.
	Hold
	// HoldReplicated is like Hold, but a transient checkpoint suffices. If that is lost, a restart undoes
	// frames that have left.
	HoldReplicated
)

var names = []string{Drop: "drop", Allow: "allow", Hold: "hold-until-durable", HoldReplicated: "hold-until-replicated"}

// Names returns the names of all policies in specifications and reports, indexed by Policy.
func Names() []string { return slices.Clone(names) }

// Known reports whether p is one of the policies.
func (p Policy) Known() bool { return int(p) < len(names) }

// String returns the name of the policy.
func (p Policy) String() string {
	if !p.Known() {
		return fmt.Sprintf("policy %d", uint8(p))
	}
	return names[p]
}
