package main

import (
	"strings"
	"syscall"

	"fermata/protocol/failpoint"
)

// phase is what the cluster does when an agent ends.
type phase struct {
	name    string
	point   failpoint.Point // the agent ends when it reaches this point; None: at any time
	command string          // the command that reaches the point
}

const (
	commandCheckpoint = "checkpoint"
	commandRollback   = "rollback"
)

// phases returns all phases: idle, every step of a round, and the time between the creation of a
// restart's guests and their release. A phase is named after its failpoint.
func phases() []phase {
	all := []phase{{name: "idle"}}
	for _, p := range failpoint.Points() {
		name, ofAgent := strings.CutPrefix(string(p), "nodeagent/")
		if !ofAgent || p.NeedsDisks() || p.NeedsTier() { // the lab has neither
			continue
		}
		command := commandCheckpoint
		if p == failpoint.AgentAfterCreate || p == failpoint.AgentBeforeRelease {
			command = commandRollback
		}
		all = append(all, phase{name, p, command})
	}
	return all
}

func phaseNames() (names []string) {
	for _, p := range phases() {
		names = append(names, p.name)
	}
	return names
}

// ending is one way in which an agent ends. The lab then starts the next one, as a service manager
// would.
type ending struct {
	name   string
	signal syscall.Signal
	action string // failpoint action that sends this signal
	build  build  // what the next agent runs
}

var (
	kill    = ending{"kill", syscall.SIGKILL, "kill", buildSame}
	upgrade = ending{"upgrade", syscall.SIGTERM, "term", buildOther}
	// replace is an upgrade to a build that cannot use the running data plane before its handover.
	replace = ending{"upgrade with data plane", syscall.SIGTERM, "term", buildOtherPlane}
)

// cell is a number of endings of one kind in one phase.
type cell struct {
	ending ending
	phase  phase
	n      int
}

// spread divides n endings evenly among the phases.
func spread(e ending, n int, among []phase) (cells []cell) {
	upTo := func(i int) int { return (i*n + len(among) - 1) / len(among) } // rounds up, so that the first phase is always there
	for i, p := range among {
		if count := upTo(i+1) - upTo(i); count > 0 {
			cells = append(cells, cell{e, p, count})
		}
	}
	return cells
}
