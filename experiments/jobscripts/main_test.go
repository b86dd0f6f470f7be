package main

import (
	"errors"
	"io"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

func arguments(t *testing.T, more ...string) []string {
	t.Helper()
	if testing.Short() {
		t.Skip("runs a Slurm and guests")
	}
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.FUSE, mustrun.Slurm, mustrun.GuestImage)
	return append(more, "-guest-dir", mustrun.GuestDir(t), "-configs", "../../configs")
}

func wantEqual(t *testing.T, args ...string) {
	t.Helper()
	if err := run(t.Context(), arguments(t, args...), t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_QuickScripts runs four at once, because each job spends some of its time in the queue. It takes about 4
// minutes.
func TestLong_QuickScripts(t *testing.T) { wantEqual(t, "-scripts", quick, "-at-once=4") }

// TestLong_ShellScripts takes about 9 minutes.
func TestLong_ShellScripts(t *testing.T) { wantEqual(t, "-scripts", shell, "-requeues=2") }

// TestLong_TaskScripts takes about 14 minutes.
func TestLong_TaskScripts(t *testing.T) { wantEqual(t, "-scripts", tasks) }

// TestLong_MPIScripts takes about 12 minutes.
func TestLong_MPIScripts(t *testing.T) { wantEqual(t, "-scripts", mpi, "-at-once=2") }

// TestLong_FileScripts takes about 12 minutes.
func TestLong_FileScripts(t *testing.T) { wantEqual(t, "-scripts", files, "-at-once=2") }

// TestLong_LAMMPS is the demo. It takes about 5 minutes.
func TestLong_LAMMPS(t *testing.T) { wantEqual(t, "-demo") }

// TestLong_RootlessLAMMPS is the demo without an installation. It takes about 5 minutes.
func TestLong_RootlessLAMMPS(t *testing.T) { wantEqual(t, "-rootless", "-demo") }

// TestLong_RootlessQuickScripts takes about 4 minutes.
func TestLong_RootlessQuickScripts(t *testing.T) { wantEqual(t, "-rootless", "-scripts", quick) }

// TestLong_RootlessShellScripts takes about 7 minutes.
func TestLong_RootlessShellScripts(t *testing.T) { wantEqual(t, "-rootless", "-scripts", shell) }

// TestLong_RootlessTaskScripts takes about 14 minutes.
func TestLong_RootlessTaskScripts(t *testing.T) { wantEqual(t, "-rootless", "-scripts", tasks) }

// TestLong_RootlessMPIScripts takes about 12 minutes.
func TestLong_RootlessMPIScripts(t *testing.T) {
	wantEqual(t, "-rootless", "-scripts", mpi, "-at-once=2")
}

// TestLong_RootlessFileScripts takes about 12 minutes.
func TestLong_RootlessFileScripts(t *testing.T) {
	wantEqual(t, "-rootless", "-scripts", files, "-at-once=2")
}

// unequal does in guests what it does not do on the nodes.
const unequal = `#!/bin/sh
#TEST says always
exec fermata run /srv/images/base.sif sh job.sh
-- job.sh --
milestone 1
echo always
milestone 2
[ ! -e /.fermata ] || { echo guest; touch ~/more; chmod 600 job.sh; exit 1; }
`

// TestLong_UnequalScript shows that the comparison can fail. It takes about 1 minute.
func TestLong_UnequalScript(t *testing.T) {
	o, err := parseOptions(arguments(t, "-at-once=1"), io.Discard)
	s, parseErr := parseScript("unequal", []byte(unequal))
	if err := errors.Join(err, parseErr); err != nil {
		t.Fatal(err)
	}
	c, err := openCentre(t.Context(), o.Config, []script{s})
	if err != nil {
		t.Fatal(err)
	}
	o.note = t.Logf
	err = o.try(t.Context(), desk{c, c.Members()[0]}, s)
	if err := c.End(); err != nil {
		t.Error(err)
	}
	for _, want := range []string{"has ended with", "JOB.out has", "more should not exist", "job.sh has the mode"} {
		if !errors.Is(err, errDiffers) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
