package batch

import (
	"os"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/order"
	"fermata/protocol/fault"
)

// Otherwise the first turn of a loop continues the turn that was interrupted, and takes its result.
func TestLocalRun_TellsTheTurnsOfALoopApart(t *testing.T) {
	turn := func(name string) *runner {
		getenv := func(variable string) string { return map[string]string{order.Variable: name}[variable] }
		r := &runner{env: &app.Env{Getenv: getenv}, apptainer: &apptainer{}, containers: &containers{}}
		r.script.Command = []string{"./solve"}
		return r
	}
	first, again, second := turn("1"), turn("1"), turn("2")
	if a, b, c := first.keyOfCommand(), again.keyOfCommand(), second.keyOfCommand(); a != b || a == c {
		t.Errorf("the first turn has the keys %s and %s, and the second %s", a, b, c)
	}
	a, b, c := first.given(nil)[turnGiven], again.given(nil)[turnGiven], second.given(nil)[turnGiven]
	if a != b || a == c {
		t.Errorf("the first turn is noted as %q and %q, and the second as %q", a, b, c)
	}
}

// After Ctrl-C, a loop goes on with its next turn, which would end well without having run.
func TestLocalRun_ContinuesAKeyOnlyWithTheSameCommandLine(t *testing.T) {
	for name, change := range map[string]func(*runner){
		"an argument": func(r *runner) { r.script.Command[1] = "2" },
		"--env":       func(r *runner) { r.apptainer.env = []string{"CASE=2"} },
		"--bind":      func(r *runner) { r.script.binds = []string{"case2:/data"} },
	} {
		r := &runner{env: &app.Env{Getenv: os.Getenv}, apptainer: &apptainer{}, containers: &containers{}, local: true}
		r.own.keyGiven, r.script.Command = true, []string{"./solve", "1"}
		r.own.given = r.given(nil)
		must(t, r.mayContinue())
		change(r)
		if _, err := r.compareLocal(); fault.ClassOf(err) != fault.Mismatch {
			t.Errorf("a command that differs in %s continues the key: %v", name, err)
		}
		r.script.Abandon = true
		must(t, r.mayContinue())
	}
}
