package life

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var update = flag.Bool("update", false, "rewrite the files in testdata with what the code does")

// expect compares a file of testdata with what the code does.
func expect(t *testing.T, path, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if diff := cmp.Diff(string(want), got); err != nil || diff != "" {
		t.Errorf("%s: %v (-file +code); if the code is right, run the test with -update\n%s", path, err, diff)
	}
}

// line returns a line of a transcript: a step, what the leader says about it, and the world afterwards.
func line(step string, w *world) string {
	text := fmt.Sprintf("%-32s | %-43s | %s", step, w.said, w)
	if w.breach != "" {
		text += " | INVARIANT " + w.breach
	}
	return text
}

// TestTranscripts repeats the steps in the first column of each transcript. A line "setting NAME" begins a new world.
// The step "the leader completes it" stands for all further steps of an operation.
func TestTranscripts(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.transcript")
	if err != nil || len(paths) == 0 {
		t.Fatal("no transcripts:", err)
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		var w world
		lines := strings.Split(string(text), "\n")
		for i, l := range lines {
			name, _, _ := strings.Cut(l, "|")
			if s, begins := strings.CutPrefix(l, "setting "); begins {
				w = newWorld(setting(s), rightDecisions())
			} else if name = strings.TrimSpace(name); name != "" && name[0] != '#' {
				if !w.take(name) {
					t.Fatalf("%s:%d: %q cannot happen in this world: %s", path, i+1, name, &w)
				}
				lines[i] = line(name, &w)
			}
		}
		expect(t, path, strings.Join(lines, "\n"))
	}
}

// take takes the step with a name, and reports whether that is possible.
func (w *world) take(name string) (possible bool) {
	if name == "the leader completes it" {
		for w.take("the leader proceeds") {
			possible = true
		}
		return possible
	}
	if i := slices.IndexFunc(steps, func(s step) bool { return s.name == name }); i >= 0 {
		*w, possible = steps[i].after(*w)
	}
	return possible
}

// TestStates pins the answers for every combination of the five fields, also for those that no event leads to.
func TestStates(t *testing.T) {
	var table strings.Builder
	const row = "%-8s %-7s %-5s %-7s %-5s | %-16s | %-8s %-7s | %-10s %-6s %-4s | %s\n"
	fmt.Fprintf(&table, row, "state", "desired", "waits", "phase", "job", "Of", "shown", "desired",
		"checkpoint", "delete", "boot", "leader")
	answer := func(err error) string {
		if err == nil {
			return "yes"
		}
		return fault.ClassOf(err).String()
	}
	desires := map[string]api.ClusterState{"-": 0, "stopped": stopped, "running": running}
	jobs := map[string]store.Job{"-": {}, "runs": {ID: "7"}, "ended": {ID: "7", Ended: someTime}}
	for _, state := range []api.ClusterState{stopped, starting, running, stopping, broken} {
		for _, desired := range []string{"-", "stopped", "running"} {
			for i, waits := range []string{"-", "yes"} {
				for _, phase := range []store.RecoveryPhase{store.Healthy, store.Pending} {
					for _, job := range []string{"-", "runs", "ended"} {
						c := store.Cluster{State: state, Desired: desires[desired], Job: jobs[job]}
						c.Waiting.Checkpoint, c.Recovery.Phase = uint64(i), phase
						shown, wanted := Shown(c)
						duty := "-"
						if MustStop(c) {
							duty = "stops"
						} else if SeeksRoom(c) {
							duty = "seeks room"
						}
						fmt.Fprintf(&table, row, Word(state), desired, waits, phase, job, Of(c), Word(shown), Word(wanted),
							answer(MayCheckpoint(c)), answer(MayDelete(c)), answer(MayBoot(c)), duty)
					}
				}
			}
		}
	}
	expect(t, "testdata/states.txt", table.String())
}
