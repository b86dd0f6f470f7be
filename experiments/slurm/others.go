package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	site "fermata/experiments/slurmsite"
)

// otherSystem plays a batch system other than Slurm, on one node. It calls the samples with that system's arguments
// and environment, and replaces its commands by scripts.
type otherSystem struct {
	dir         string            // of the samples
	hooks       [2]string         // before and after a job
	commands    map[string]string // scripts by name
	warning     syscall.Signal    // ends the first attempt
	environment func(attempt int, work string) (variables, hookArgs []string)
}

// pbsdsh starts a task for each line of the node file. As in OpenPBS, tasks have no input, their output goes to the
// job's file and not to pbsdsh (start_process in src/resmom/start_exec.c), and pbsdsh passes SIGTERM on to them.
const pbsdsh = `shift
for node in $(cat "$PBS_NODEFILE"); do "$@" </dev/null >>output 2>&1 & tasks="$tasks $!"; done
trap 'kill $tasks 2>/dev/null' TERM
wait; wait`

func pbs(t *trial) {
	nodeFile := t.write(site.Bob, "n3\nn3\n")
	work := otherSystem{
		dir: "pbs", hooks: [2]string{"prologue", "epilogue"},
		commands: map[string]string{"pbsdsh": pbsdsh, "qsub": `echo "$@" >submitted`}, warning: syscall.SIGUSR1,
		environment: func(attempt int, work string) ([]string, []string) {
			id := []string{"17.head.example.org", "18.head.example.org"}[attempt]
			return []string{"PBS_JOBID=" + id, "PBS_JOBNAME=job.sh", "PBS_O_WORKDIR=" + work, "PBS_NODEFILE=" + nodeFile}, []string{id, site.Bob}
		},
	}.run(t)
	submitted, err := os.ReadFile(filepath.Join(work, "submitted"))
	t.require(strings.Contains(string(submitted), "afterany:17.head"), "the job has submitted %q (%v), want its successor", submitted, err)
}

func lsf(t *trial) {
	otherSystem{
		dir: "lsf", hooks: [2]string{"pre-exec", "post-exec"},
		commands: map[string]string{"blaunch": `grep -qx n3 "$2" && shift 2 && exec "$@"`}, warning: syscall.SIGTERM,
		environment: func(int, string) ([]string, []string) {
			return []string{"LSB_JOBID=17", "LSB_JOBINDEX=0", "LSB_JOB_EXECUSER=" + site.Bob, "LSB_MCPU_HOSTS=n3 2",
				"LSB_JOBFILENAME=/home/bob/.lsbatch/1798315200.17"}, nil
		},
	}.run(t)
}

// run runs a job, interrupts it, and runs it again. It returns the job's directory.
func (s otherSystem) run(t *trial) (work string) {
	const node, user = "n3", site.Bob
	work = t.run(node, user, "mktemp", "-d", "-p", t.Home(user))
	t.must(os.WriteFile(filepath.Join(work, "cluster.yaml"), []byte(usual.spec(t.GuestDir)), 0o644))
	for name, script := range s.commands {
		t.must(os.WriteFile(filepath.Join(work, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	j := &job{t: t, work: usual, user: user, id: s.dir, file: filepath.Join(work, "output")}
	t.jobs = append(t.jobs, j)
	output, err := os.OpenFile(j.file, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	t.must(errors.Join(err, os.Chmod(j.file, 0o666))) // tasks append to it
	defer output.Close()
	for attempt, want := range []int{exitPaused, 0} {
		variables, args := s.environment(attempt, work)
		hook := func(name string) {
			t.run(node, site.Root, slices.Concat(variables, []string{t.Sample(s.dir + "/" + name)}, args)...)
		}
		hook(s.hooks[0])
		cmd := t.Command(t.ctx, node, user, slices.Concat([]string{"--chdir", work, "PATH=" + work + ":/usr/local/bin:/usr/bin:/bin"}, variables, []string{t.Sample(s.dir + "/job.sh")})...)
		cmd.Stdout, cmd.Stderr = output, output
		t.must(cmd.Start())
		if want == exitPaused {
			t.await("the first steps", func() bool { return j.step() > 2 })
			t.must(cmd.Process.Signal(s.warning))
		}
		if err := cmd.Wait(); !errors.As(err, new(*exec.ExitError)) {
			t.must(err)
		}
		hook(s.hooks[1])
		t.require(cmd.ProcessState.ExitCode() == want, "attempt %d: %s, want the exit status %d", attempt+1, cmd.ProcessState, want)
	}
	j.hasResult()
	t.require(strings.Contains(j.output(), "restarted"), "the second attempt has begun afresh")
	return work
}
