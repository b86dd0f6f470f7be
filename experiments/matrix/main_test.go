package main

import (
	"bytes"
	"testing"

	"fermata/experiments/printed"
	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Matrix tries a part of the sample. No cell may have a finding. It takes about 2 minutes.
func TestLong_Matrix(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.FUSE, mustrun.Etcd, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t), "--labs", "1",
		"--faults", "kill QEMU,kill agent,leader cut from etcd,etcd member lost,repository read-only")
	if len(doc.Rows) != 6 {
		t.Errorf("%d cells, want 6", len(doc.Rows))
	}
	for _, r := range doc.Rows {
		if len(r.Findings) > 0 {
			t.Errorf("%+v", r)
		}
	}
}

func TestOutcome_FindsEachDefect(t *testing.T) {
	before := state{Cluster: printed.Cluster{State: "running", Guests: []printed.Guest{{Epoch: 1}}}, machines: []int{1}, checkpoints: []string{"c@1"}}
	committed, replaced := before, before
	committed.checkpoints, replaced.machines = []string{"c@1", "c@2"}, []int{2}
	rewound := before
	rewound.Guests = []printed.Guest{{Epoch: 2}}
	stopped := state{Cluster: printed.Cluster{State: "stopped"}, checkpoints: before.checkpoints}
	const aborted = 11
	for _, tc := range []struct {
		command string
		status  int
		fatal   bool
		after   state
		good    bool
	}{
		{"checkpoint", 0, false, committed, true},
		{"checkpoint", 0, false, before, false},
		{"checkpoint", aborted, false, committed, false},
		{"checkpoint", aborted, true, replaced, true},
		{"checkpoint", aborted, false, replaced, false},
		{"checkpoint", aborted, true, stopped, false},
		{"rollback", 0, false, before, false},
		{"rollback", 0, false, rewound, true},
		{"rollback", aborted, true, stopped, false},
		{"restart", 0, false, stopped, false},
		{"stop", 0, false, before, false},
	} {
		c := cell{command: command{name: tc.command}, fault: trouble{fatal: tc.fatal}}
		if _, err := outcome(trial{cell: c, before: before}, tc.status, tc.after); (err == nil) != tc.good {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}

// TestCells: there is a cell for each fault at each step of each command, and --quick selects
// existing cells with all commands and faults.
func TestCells(t *testing.T) {
	all := options{}.cells()
	if want := (len(roundSteps) + 3*len(raiseSteps) + len(stopSteps)) * len(faults); len(all) != want {
		t.Errorf("%d cells, want %d", len(all), want)
	}
	quick := options{quick: true}.cells()
	if len(quick) != len(quickCells) {
		t.Errorf("%d of %d cells of --quick exist", len(quick), len(quickCells))
	}
	met := map[string]bool{}
	for _, c := range quick {
		met[c.command.name], met[c.fault.name] = true, true
	}
	for _, name := range append(commandNames(), faultNames()...) {
		if !met[name] {
			t.Errorf("--quick never tries %q", name)
		}
	}
}

func TestParseOptions_RefusesNonsense(t *testing.T) {
	for _, args := range [][]string{{"-commands", "begin"}, {"-steps", "none"}, {"-faults", "fire"}, {"-o", "xml"}, {"-labs", "0"}, {"more"}} {
		if _, err := parseOptions(args, &bytes.Buffer{}); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}
