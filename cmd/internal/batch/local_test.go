package batch

import (
	"errors"
	"os"
	"strings"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/given"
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

// Each change gives a turn of a loop other files under the same names, unless nothing is to be named.
func TestLocalRun_NoticesWhereItsPathsLead(t *testing.T) {
	relink := func(name string) func(*runner) {
		return func(*runner) { must(t, errors.Join(os.Remove(name), os.Symlink(t.TempDir(), name))) }
	}
	for name, c := range map[string]struct {
		change func(*runner)
		named  string
	}{
		"HOME":               {func(r *runner) { r.script.Surroundings.User.Home = "/case2" }, "$HOME"},
		"a bind":             {relink("bound"), "the binds"},
		"a bind fewer":       {func(r *runner) { r.script.bound = r.script.bound[:1] }, "the binds"},
		"an argument":        {relink("work/input"), `the target of "input"`},
		"--pwd":              {relink("current"), "the working directory"},
		"a result's path":    {relink("work/results"), `the target of "results"`},
		"a pattern's path":   {relink("work/data/all"), `the target of "data/all"`},
		"a link to a result": {relink("work/log"), `the target of "log"`},
		"an equal script": {func(*runner) {
			must(t, errors.Join(os.Rename("work/job.sh", "job.sh"), os.Symlink("../job.sh", "work/job.sh")))
		}, `work/job.sh"`},
		"a link that an editor has replaced": {func(*runner) {
			must(t, errors.Join(os.Remove("work/copy.sh"), os.WriteFile("work/copy.sh", []byte("other"), 0o600)))
		}, `work/copy.sh"`},
		"a result that has appeared": {func(*runner) { must(t, os.WriteFile("work/log", nil, 0o600)) }, ""},
		"a removed directory":        {func(*runner) { must(t, os.Remove("work/input")) }, ""},
		"another name of the directory": {func(r *runner) {
			work := given.Resolved(r.script.HostDir)
			r.script.HostDir, r.script.Surroundings.Dir = work, surroundings.Text(work)
			r.script.bound = append(r.script.bound, share.Bind{Source: work, At: work})
		}, ""},
	} {
		home := t.TempDir()
		t.Chdir(home)
		must(t, errors.Join(os.MkdirAll("work/input", 0o700), os.Mkdir("bound", 0o700)))
		must(t, errors.Join(os.Symlink("work", "current"), os.Symlink("work", "case")))
		must(t, errors.Join(os.MkdirAll("work/data/all", 0o700), os.Mkdir("work/results", 0o700)))
		must(t, errors.Join(os.Symlink("../case/log1", "work/log"), os.WriteFile("work/job.sh", []byte("solve"), 0o600)))
		must(t, os.Symlink("job.sh", "work/copy.sh"))
		r := &runner{env: &app.Env{Getenv: os.Getenv}, apptainer: &apptainer{}, containers: &containers{}, local: true}
		s := &r.script
		s.Command = []string{"job.sh", "copy.sh", "input", "--out=results/new", "cat data/all/*.in >log"}
		s.HostDir = home + "/case"
		s.Surroundings.Dir = surroundings.Text(home + "/current")
		s.Surroundings.User = &surroundings.User{Home: "/case1"}
		s.bound = []share.Bind{{Source: home, At: home}, {Source: home + "/bound", At: "/data"}}
		r.own.given = r.given(nil)
		must(t, r.mayContinue())
		c.change(r)
		if err := r.mayContinue(); (err == nil) != (c.named == "") || err != nil && !strings.Contains(err.Error(), c.named) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
