package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	site "fermata/experiments/slurmsite"
)

// demoMPI takes two guests about two minutes under TCG, which is more than three attempts allow.
var demoMPI = guests.MPI{Side: 1024, Iterations: 2000, Every: 10}

// solve is the job's script. It knows nothing of Fermata.
const solve = `#!/bin/sh
set -e
echo started >>starts.txt
mpirun --map-by node sh -c 'hostname >"$(hostname).txt"'
mpirun ./jacobi -r result.txt %d %d %d | sed -u 's/ uptime=.*//'
`

// silence is how long the job may print nothing. Emulated guests boot slowly on a busy machine.
const silence = 20 * time.Minute

var iterationLine = regexp.MustCompile(`MPI-ITER iteration=(\d+) `)

// demo leads an MPI job through two time limits and the loss of a node. It copies the job's own messages to out.
func demo(t *trial, guestDir string, out io.Writer) {
	say := func(format string, args ...any) { _, _ = fmt.Fprintf(out, "\n== "+format+"\n", args...) }
	native, err := guests.Native(t.ctx, guestDir, demoMPI)
	t.must(err)
	say("On this machine, the MPI program computes the checksum %s.", native)
	image, err := guests.CloudImage(t.ctx, guestDir)
	t.must(err)
	t.must(t.Fermata(t.ctx, nil, "image", "add", "debian", image, "--repository", t.Repository.Path))
	home, script := t.Home(site.Alice), fmt.Sprintf(solve, demoMPI.Side, demoMPI.Iterations, demoMPI.Every)
	program, err := os.ReadFile(filepath.Join(guestDir, "jacobi"))
	t.must(err)
	t.must(os.WriteFile(filepath.Join(home, "jacobi"), program, 0o755))
	t.must(os.WriteFile(filepath.Join(home, "solve.sh"), []byte(script), 0o755))
	j := t.sbatch(site.Alice, "--nodes=2", "--mem=1200M", "--time=60",
		t.Sample("slurm/job.sh"), t.Sample("slurm/mpi.yaml"), "--margin=40s", "--boot-time=20m",
		"--dir", "/shared", "--in", "jacobi", "--", "./solve.sh")
	say("Alice has submitted this script as job %s, for two guests from a cloud image:\n%s", j.id, script)
	shown := 0
	until := func(text string, times int) {
		for times += strings.Count(j.output()[:shown], text); strings.Count(j.output()[:shown], text) < times; {
			more := func() bool { return strings.Contains(j.output()[shown:], "\n") }
			t.must(labrun.Poll(t.ctx, silence, "more output", func() (bool, error) {
				if !more() {
					time.Sleep(2 * time.Second) // each look costs processes
					state := j.field("State")
					t.require(!slices.Contains(finalStates, state) || more(), "job %s is %s before %q", j.id, state, text)
				}
				return more(), nil
			}))
			line, _, _ := strings.Cut(j.output()[shown:], "\n")
			if shown += len(line) + 1; !strings.Contains(line, "MPI-ITER") || strings.Contains(line, "00 residual") {
				_, _ = fmt.Fprintln(out, line)
			}
		}
	}
	for range 2 {
		until("MPI-ITER", 1)
		say("The program runs. To save us the wait, the administrator shortens the time limit.")
		t.admin("scontrol", "update", "JobId="+j.id, "EndTime=now+60")
		t.admin("scancel", "--batch", "--signal=CONT", j.id) // the job then asks for its end at once
		until("fermata: requeueing", 1)
		t.await("the job to wait", func() bool { return j.field("State") == "PENDING" })
		t.admin("scontrol", "update", "JobId="+j.id, "TimeLimit=60")
		until("fermata: restarted", 1)
	}
	until("MPI-ITER", 1)
	node := j.nodes()[0]
	say("The program has run through two time limits. Now node %s dies, with the job, an agent and a guest.", node)
	t.must(t.KillNode(t.ctx, node))
	until("fermata: restarted", 1)
	say("Slurm has requeued the job, and it goes on at nodes %s.", strings.Join(j.nodes(), " and "))
	t.must(t.Reboot(t.ctx, node))
	until("fermata: copied the results", 1)
	j.ends("COMPLETED", 0)

	lines := iterationLine.FindAllStringSubmatch(j.output(), -1)
	t.require(len(lines) == (demoMPI.Iterations-1)/demoMPI.Every, "the job has shown %d iterations", len(lines))
	for i, line := range lines {
		t.require(line[1] == strconv.Itoa((i+1)*demoMPI.Every), "line %d of the output is about iteration %s", i+1, line[1])
	}
	results := map[string]string{"result.txt": "checksum=" + native, "starts.txt": "started", "g2.txt": "g2"}
	for name, want := range results {
		got, err := os.ReadFile(filepath.Join(home, name))
		t.must(err)
		t.require(strings.Count(string(got), want) == 1, "%s has %q, want %q once", name, got, want)
	}
	say("result.txt is beside the script, with the checksum %s. The script was started once, and each line shown once.",
		native)
}
