//go:build !race

// The simulator has only one goroutine, so the race detector could find nothing. It would make
// the simulator thirty times slower.

package roundsim_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// mutant is a way to break one rule of the state machines.
type mutant struct {
	name  string
	want  string // invariants that may be violated first, separated by |
	edits []edit
}

// edit changes a file of package round. The text old must occur exactly once in it. In the
// replacement, $old stands for that text, and $broken is true if the mutant is selected.
type edit struct{ file, old, replacement string }

var mutants = []mutant{
	{"commit when one member has persisted", "I7", []edit{
		{"lead.go", "if l.allDone()", "$old || $broken && l.phase == PhasePersist"},
	}},
	{"abort after a commit request without asking the repository", "I1|I3", []edit{
		{"lead_decide.go", "if !l.inDoubt", "$old || $broken && l.phase == PhaseCommit"},
	}},
	{"take over a round and abort it without asking the repository", "I1|I3|I7", []edit{
		{"lead.go", "rec.MayBeCommitted()", "$old && !$broken"},
	}},
	{"treat a refused commit as an abort after an earlier request was lost", "I1|I3|I7", []edit{
		{"lead_decide.go", "l.inDoubt = l.unheard", "$old && !$broken"},
	}},
	{"treat a lost answer to a commit as an abort", "I1", []edit{
		{"lead_decide.go", "l.unheard, l.decideAgain = true, true", "if $broken { l.Decided(Aborted); return }; $old"},
	}},
	{"continue after being fenced", "I5", []edit{
		{"lead.go", "func (l *Lead) Fenced() {", "$old if $broken { return }"},
	}},
	{"resume before all markers", "I9|I11", []edit{
		{"member_event.go", "!m.allMarked()", "$old && !$broken"},
	}},
	{"resume before the state is saved", "I10", []edit{
		{"member_event.go", "!m.saved", "$old && !$broken"},
	}},
	{"send markers before the guests have stopped", "I8", []edit{
		{"member_step.go", "m.phase, m.ticks = MemberCutting, 0", "$old; if $broken { m.act(SendMarkers) }"},
		{"member.go", "case SendMarkers:", "$old if $broken && m.phase != MemberCutting { return }"},
	}},
	{"wait for markers without a limit", "I6", []edit{
		{"member.go", "m.ticks >= int(budget/m.cfg.Tick)", "$old && !$broken"},
	}},
	{"report a failed cut as done", "I2|I7|I10", []edit{
		{"member_step.go", "case m.phase == MemberFailing, m.phase == MemberFailed:", "$old if $broken { m.replyDone(call); return }"},
	}},
	{"go back to an older epoch", "I1|I4", []edit{
		{"member.go", "r.Round.Epoch < m.epoch", "$old && !$broken"},
	}},
	{"obey a coordinator that was replaced", "I5", []edit{
		{"member.go", "r.Token < m.token", "$old && !$broken"},
		{"member_step.go", "checkForward(r Request) error {", "$old if $broken { r.Token = m.lead }"},
	}},
	{"report an image before it is journaled", "I2", []edit{
		{"member_event.go", "m.unsaved = true", "m.unsaved = !$broken"},
	}},
	{"write the journal before guests are resumed", "I12", []edit{
		{"member.go", "slices.ContainsFunc(r.Actions, isResume)", "$old && !$broken"},
		{"member.go", "!m.holdsGuests()", "($old || $broken)"},
	}},
	{"report an image before it is durable", "I2|I7", []edit{
		{"member_step.go", "m.act(StartPersist)\n\t\tm.asked[CallPersist] = true", "$old; if $broken { m.replyDone(CallPersist) }"},
	}},
	{"discard a committed image", "I3", []edit{
		{"member_step.go", "m.act(KeepImage)", "if $broken { m.act(DiscardImage) } else { $old }"},
	}},
	{"continue a round after a restart of the agent", "I6|I10|I12", []edit{
		{"member.go", "= j.Epoch, j.Phase, j.Outcome, j.Payload", "$old; if $broken { return m, nil }"},
	}},
	{"leave guests stopped after a restart", "I6", []edit{
		{"member.go", `m.reason = "agent restarted"`, "$old; if $broken { return m, nil }"},
	}},
}

// mutantVariable names the environment variable that selects a mutant by its name.
const mutantVariable = "FERMATA_ROUND_MUTANT"

const selectorSource = `package round

import "os"

var mutant = os.Getenv("` + mutantVariable + `")
`

// TestChecker_NoticesBrokenRules breaks one rule at a time. The simulator's checker must
// notice a violated invariant. Otherwise it would not really check that invariant.
//
// The product does not contain the broken rules. This test builds TestStorm once, with a copy of
// package round that contains all mutants, and runs it for each of them.
func TestChecker_NoticesBrokenRules(t *testing.T) {
	binary := filepath.Join(t.TempDir(), "mutants.test")
	build := exec.Command("go", "test", "-c", "-vet=off", "-overlay", writeOverlay(t, mutate(t)), "-o", binary)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the simulator with mutants: %v\n%s", err, out)
	}
	storm := func(mutant string, schedules int) ([]byte, error) {
		cmd := exec.Command(binary, "-test.run=^TestStorm$", fmt.Sprint("-schedules=", schedules))
		cmd.Env = append(os.Environ(), mutantVariable+"="+mutant)
		return cmd.CombinedOutput()
	}
	if out, err := storm("none", 100); err != nil {
		t.Fatalf("the simulation fails with nothing broken: %v\n%s", err, out)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			out, err := storm(m.name, 1500)
			violation := regexp.MustCompile(`.*: (` + m.want + `):.*`).Find(out)
			if err == nil || violation == nil {
				t.Fatalf("the checker reports no violation of %s: %v\n%s", m.want, err, out)
			}
			t.Logf("%s", violation)
		})
	}
}

// mutate applies the edits of all mutants. It returns the changed and new files by their names.
func mutate(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{"mutant.go": selectorSource}
	for _, m := range mutants {
		for _, e := range m.edits {
			if files[e.file] == "" {
				source, err := os.ReadFile(filepath.Join("..", e.file))
				if err != nil {
					t.Fatal(err)
				}
				files[e.file] = string(source)
			}
			if n := strings.Count(files[e.file], e.old); n != 1 {
				t.Fatalf("%s contains %q %d times, want once; adapt the mutant %q to the code", e.file, e.old, n, m.name)
			}
			expand := strings.NewReplacer("$old", e.old, "$broken", fmt.Sprintf("(mutant == %q)", m.name))
			files[e.file] = strings.Replace(files[e.file], e.old, expand.Replace(e.replacement), 1)
		}
	}
	return files
}

// writeOverlay returns the path of an overlay for the go command that puts files into package round.
func writeOverlay(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	replace := map[string]string{}
	for name, source := range files {
		replace[filepath.Join("..", name)] = write(name, []byte(source))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	return write("overlay.json", overlay)
}
