package main

import (
	"slices"
	"strings"
	"testing"
)

// The scripts of each test.
const (
	quick = "submit-dir,array-append,trace,restart-files,flock,redirect,stage-scratch,home,housekeeping,traps"
	shell = "array-cases,bind-read-only,clean-environment,here-document,pipeline,streams,tar-and-make," +
		"tee,tmpdir,two-steps,loop-*"
	tasks = "append-nodes,identity,limits,login-shell,srun-failure,srun-label,srun-multi-prog,srun-steps,srun-tasks"
	mpi   = "hybrid,machinefile,mpirun-variables,srun-direct,srun-mpich,srun-openmpi,uneven-tasks"
	files = "mpiio-*,read-after-rename,python-*"
)

func namesOf(t *testing.T, patterns ...string) (names []string) {
	t.Helper()
	scripts, err := loadScripts(strings.Split(strings.Join(patterns, ","), ",")...)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range scripts {
		if names = append(names, s.name); strings.Contains(s.native(), "fermata") {
			t.Errorf("the native arm of %s has Fermata:\n%s", s.name, s.native())
		}
		for _, image := range s.images {
			if recipes()[image].Name == "" {
				t.Errorf("%s wants the unknown image %s", s.name, image)
			}
		}
	}
	return slices.Sorted(slices.Values(names))
}

func TestScripts_EachIsInOneTest(t *testing.T) {
	if got, want := namesOf(t, quick, shell, tasks, mpi, files, demoScript), namesOf(t, "*"); !slices.Equal(got, want) {
		t.Errorf("the tests have %v, want %v", got, want)
	}
}

func TestPlan_DependsOnTheSeed(t *testing.T) {
	draw := func(seed uint64) (all []string) {
		for _, blows := range (plan{seed: seed, requeues: 3, ways: []way{requeue, warning, kill}}).draw("tee", 0, 2) {
			for _, b := range blows {
				all = append(all, b.name+" after "+b.delay.String())
			}
		}
		return all
	}
	if len(draw(1)) != 6 || !slices.Equal(draw(1), draw(1)) || slices.Equal(draw(1), draw(2)) {
		t.Errorf("seed 1 gives %v and %v, and seed 2 gives %v", draw(1), draw(1), draw(2))
	}
}
