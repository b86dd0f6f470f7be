package main

import (
	"fmt"
	"io"
	"strings"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	site "fermata/experiments/slurmsite"
)

// demoMPI takes two guests more than a minute under TCG, which is more than two attempts allow.
var demoMPI = guests.MPI{Side: 1024, Iterations: 1200, Every: 10}

// demo leads an MPI job through two time limits and the loss of a node. It copies the job's own messages to out.
func demo(t *trial, guestDir string, out io.Writer) {
	say := func(format string, args ...any) { fmt.Fprintf(out, "\n== "+format+"\n", args...) }
	native, err := guests.Native(t.ctx, guestDir, demoMPI)
	t.must(err)
	say("On this machine, the MPI program computes the checksum %s.", native)
	spec, err := labrun.Spec("mpi", t.GuestDir, guests.MinMemoryMiB, guests.Cluster{Count: 2, Work: guests.RunMPI, MPI: demoMPI, Kernel: "fermata.end=job"})
	t.must(err)
	j := t.submitSpec(site.Alice, spec, "--time=1", "--", "--margin=35s")
	say("Alice has submitted it as job %s, in two guests on two of three nodes. The time limit is one minute.", j.id)
	shown := 0
	until := func(text string, times int) {
		j.await(text, func(output string) bool {
			output = output[:strings.LastIndex(output, "\n")+1]
			for line := range strings.Lines(output[shown:]) {
				if strings.HasPrefix(line, "fermata: ") || strings.Contains(line, "MPI-") && (!strings.Contains(line, "MPI-ITER") || strings.Contains(line, "00 residual")) {
					io.WriteString(out, line)
				}
			}
			shown = len(output)
			return strings.Count(output, text) >= times
		})
	}
	until("fermata: restarted", 2)
	node := j.nodes()[0]
	say("The job has reached its time limit twice. Now node %s dies, with slurmd, the job script, the agent and a guest.", node)
	t.must(t.KillNode(t.ctx, node))
	t.admin("scontrol", "update", "JobId="+j.id, "TimeLimit=20") // enough for the rest
	until("fermata: restarted", 3)
	say("Slurm has requeued the job, and it goes on at nodes %s.", strings.Join(j.nodes(), " and "))
	t.must(t.Reboot(t.ctx, node))
	until("MPI-EXIT", 1)
	j.ends("COMPLETED", 0)
	t.require(strings.Contains(j.output(), "checksum="+native), "the job has computed another checksum than %s", native)
	say("The job has completed with the checksum %s, as without guests, limits and failures.", native)
}
