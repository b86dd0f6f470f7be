package main

import (
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/failpoint"
)

// command is a fermata command, with the state of the cluster before it.
type command struct {
	name    string
	args    []string // arguments before the cluster's name
	running bool     // the guests are running before the command
	steps   []step
}

var commands = []command{
	{"checkpoint", []string{"checkpoint"}, true, roundSteps},
	{"rollback", []string{"rollback"}, true, raiseSteps},
	{"restart", []string{"restart"}, false, raiseSteps},
	{"start", []string{"cluster", "start"}, false, raiseSteps},
	{"stop", []string{"cluster", "stop"}, true, stopSteps},
}

// step is a point in a command, named after the work that has just been done. A process that
// reaches it stops there until the fault has occurred.
type step struct {
	name  string
	point failpoint.Point
}

// onNode reports whether the agent of the faulty node reaches the step. Otherwise, the leader does.
func (s step) onNode() bool { return strings.HasPrefix(string(s.point), "nodeagent/") }

var roundSteps = []step{
	{"store", failpoint.CoordinatorAfterStore},
	{"prepare", failpoint.AgentAfterPrepare},
	{"all-prepared", failpoint.CoordinatorAfterPrepare},
	{"gate", failpoint.AgentAfterGate},
	{"drain", failpoint.AgentAfterDrain},
	{"stop", failpoint.AgentAfterStop},
	{"save-devices", failpoint.AgentAfterSaveDevices},
	{"save-memory", failpoint.AgentAfterSaveMemory},
	{"resume", failpoint.AgentAfterResume},
	{"mark", failpoint.AgentAfterMark},
	{"close-channels", failpoint.AgentAfterCloseChannels},
	{"record-channels", failpoint.AgentAfterRecordChannels},
	{"all-cut", failpoint.CoordinatorAfterCut},
	{"persist", failpoint.AgentAfterPersist},
	{"all-persisted", failpoint.CoordinatorAfterPersist},
	{"commit", failpoint.CoordinatorAfterCommit},
	{"finish", failpoint.AgentAfterFinish},
}

var raiseSteps = []step{
	{"check-guests", failpoint.CoordinatorAfterCheck},
	{"record", failpoint.CoordinatorAfterRecord},
	{"destroy-guests", failpoint.CoordinatorAfterDestroy},
	{"create-one-guest", failpoint.AgentAfterCreate},
	{"create-guests", failpoint.CoordinatorAfterCreate},
	{"release-begins", failpoint.AgentBeforeRelease},
	{"release-guests", failpoint.CoordinatorAfterRelease},
	{"end", failpoint.CoordinatorBeforeEnd},
}

var stopSteps = []step{
	{"record", failpoint.CoordinatorAfterRecord},
	{"destroy-guests", failpoint.CoordinatorAfterDestroy},
	{"end", failpoint.CoordinatorBeforeEnd},
}

// cell is one combination of command, step and fault.
type cell struct {
	command command
	step    step
	fault   trouble
}

func (c cell) String() string {
	return fmt.Sprintf("%s / %s / %s", c.command.name, c.step.name, c.fault.name)
}

// quickCells lists the cells for --quick. They contain each command and each fault at least once.
var quickCells = []string{
	"checkpoint / prepare / repository EIO",
	"checkpoint / gate / etcd member lost",
	"checkpoint / stop / stop agent 5 s",
	"checkpoint / resume / agent cut from agents",
	"checkpoint / mark / kill QEMU",
	"checkpoint / all-cut / agent cut from coordinators",
	"checkpoint / all-persisted / leader cut from etcd",
	"checkpoint / commit / stop leader 5 s",
	"rollback / check-guests / repository hangs",
	"rollback / create-guests / kill leader",
	"rollback / create-guests / kill QEMU",
	"rollback / record / etcd quorum lost",
	"restart / destroy-guests / repository read-only",
	"restart / check-guests / repository full",
	"start / release-guests / kill agent",
	"stop / record / node cut off",
}

// cells returns the selected cells.
func (o options) cells() []cell {
	var all []cell
	for _, c := range commands {
		for _, s := range c.steps {
			for _, f := range faults {
				x := cell{c, s, f}
				switch {
				case o.quick && !slices.Contains(quickCells, x.String()):
				case !wanted(o.commands, c.name) || !wanted(o.steps, s.name) || !wanted(o.faults, f.name):
				default:
					all = append(all, x)
				}
			}
		}
	}
	return all
}

func wanted(list []string, name string) bool { return len(list) == 0 || slices.Contains(list, name) }

// choose parses a comma-separated list of known words and appends them to into.
func choose(flag, text string, known []string, into *[]string) error {
	if text == "" {
		return nil
	}
	for word := range strings.SplitSeq(text, ",") {
		if word = strings.TrimSpace(word); !slices.Contains(known, word) {
			return fmt.Errorf("%s %s: want some of %s", flag, text, strings.Join(known, ", "))
		}
		*into = append(*into, word)
	}
	return nil
}

func commandNames() (names []string) {
	for _, c := range commands {
		names = append(names, c.name)
	}
	return names
}

func stepNames() (names []string) {
	for _, s := range slices.Concat(roundSteps, raiseSteps) {
		names = append(names, s.name)
	}
	return names
}

func faultNames() (names []string) {
	for _, f := range faults {
		names = append(names, f.name)
	}
	return names
}
