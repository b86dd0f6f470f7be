package batch

import (
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/order"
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
