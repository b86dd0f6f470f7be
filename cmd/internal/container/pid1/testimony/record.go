// Package testimony is what the init of a container tells a campaign about a harness that was written for Antithesis,
// and what the campaign asks of it. It does no I/O.
//
// A campaign's checkpoint has the init that has booted it, so later releases may only add to what is here.
package testimony

import "fermata/cmd/internal/container/plan"

const (
	// Dir is what programs know as ANTITHESIS_OUTPUT_DIR.
	Dir = plan.Dir + "/antithesis"
	// File is where the SDKs write their messages.
	File = Dir + "/sdk.jsonl"
	// DirVariable in a container's specification also makes its init serve File and run test commands.
	DirVariable = "ANTITHESIS_OUTPUT_DIR=" + Dir
	// FileVariable is for the SDKs that find no library of Antithesis.
	FileVariable = "ANTITHESIS_SDK_LOCAL_OUTPUT=" + File
)

// Kind says what a Record means.
type Kind string

// The kinds of records.
const (
	SetUp     Kind = "set-up"    // setup_complete
	Asked     Kind = "asked"     // some trial must show this
	Shown     Kind = "shown"     // a Sometimes was true, or a Reachable was reached
	Owed      Kind = "owed"      // some trial must reach this Always
	Held      Kind = "held"      // an Always was true
	Violated  Kind = "violated"  // an Always was false, or an Unreachable was reached
	Failed    Kind = "failed"    // a test command has
	Signalled Kind = "signalled" // somebody other than the init has ended a test command
	Doubt     Kind = "doubt"     // something has happened that leaves the verdict open
)

// MaxDetail limits Record.Detail, because a serial port is slow.
const MaxDetail = 2 << 10

// Record is something that has happened in a guest. A boot has at most one for each Kind and Name.
type Record struct {
	Kind   Kind   `json:"kind"`
	Name   string `json:"name,omitempty"` // the message of an assertion, or a Command
	Reason string `json:"reason,omitempty"`
	Detail string `json:"detail,omitempty"`
}

// Place identifies a record of a guest.
type Place struct {
	Boot  uint32 // random
	Index int    // from 0
}
