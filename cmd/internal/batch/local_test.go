package batch

import (
	"errors"
	"os"
	"strings"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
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
	saved := first.given(nil)
	if same, other := again.given(nil).CheckTurn(saved), second.given(nil).CheckTurn(saved); same != nil || other == nil {
		t.Errorf("the saved turn gets %v, and the second %v", same, other)
	}
}

// After Ctrl-C, a loop goes on with its next turn, which would end well without having run.
func TestLocalRun_ContinuesAKeyOnlyWithTheSameCommandLine(t *testing.T) {
	for name, change := range map[string]func(*runner){
		"an argument": func(r *runner) { r.script.Command[1] = "2" },
		"--env":       func(r *runner) { r.apptainer.env = []string{"CASE=2"} },
		"--bind":      func(r *runner) { r.script.binds = []string{"case2:/data"} },
		"$APPTAINER_BIND": func(r *runner) {
			r.env.Getenv = func(name string) string { return map[string]string{"APPTAINER_BIND": "case2:/data"}[name] }
		},
		"its directory": func(r *runner) { r.script.HostDir = t.TempDir() },
	} {
		r := &runner{env: &app.Env{Getenv: os.Getenv}, apptainer: &apptainer{}, containers: &containers{}, local: true}
		r.own.keyGiven, r.script.Command, r.script.HostDir = true, []string{"./solve", "1"}, t.TempDir()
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

// Each of these gives a turn of a loop other files under the same names.
func TestLocalRun_NoticesWhereItsPathsLead(t *testing.T) {
	home := t.TempDir()
	relink := func(name string) func(*runner) {
		must(t, os.Symlink(t.TempDir(), home+name))
		return func(*runner) { must(t, errors.Join(os.Remove(home+name), os.Symlink(t.TempDir(), home+name))) }
	}
	for name, change := range map[string]func(*runner){
		"$HOME":     func(r *runner) { r.script.Surroundings.User.Home = "/case2" },
		"/bound":    relink("/bound"),
		"/argument": relink("/argument"),
		"/pwd":      relink("/pwd"),
	} {
		r := &runner{env: &app.Env{Getenv: os.Getenv}, apptainer: &apptainer{}, containers: &containers{}, local: true}
		r.script.Surroundings.User = &surroundings.User{Home: "/case1"}
		r.script.Command, r.script.Surroundings.Dir = []string{"solve", home + "/argument"}, surroundings.Text(home+"/pwd")
		r.script.bound = []share.Bind{{Source: home, At: home}, {Source: home + "/bound", At: "/data"}}
		r.own.given = r.given(nil)
		must(t, r.mayContinue())
		change(r)
		if err := r.mayContinue(); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), name) {
			t.Errorf("after a change of %s: %v", name, err)
		}
	}
}
