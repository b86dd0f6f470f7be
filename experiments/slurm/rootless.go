package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/experiments/labrun"
	site "fermata/experiments/slurmsite"
	"fermata/protocol/wait"
)

// rootlessScenarios are those of a site without an installation, where each job brings its own daemons.
var rootlessScenarios = []scenario{
	{"walltime", false, walltime},
	{"suspend", false, longSuspension},
	{"key", false, movedJob},
	{"unshared", false, unshared},
	{"too small", false, tooSmall},
	{"deliver", false, func(t *trial) { t.alice("mkdir abandoned"); t.writeImage(); abandoned(t) }},
	{"two users", false, neighbours},
	{"steps", false, severalSteps},
	{"no environment", false, noEnvironment},
	{"memory", false, fullMemory},
	{"array", true, sharedNode},
	{"preemption", true, plainPreemption},
	{"node dies, the first", true, func(t *trial) { nodeDies(t, 0) }},
	{"node dies, another", true, func(t *trial) { nodeDies(t, 1) }},
	{"killed", true, killed},
	{"old attempt, runs", true, func(t *trial) { oldAttempt(t, false, 0) }},
	{"old attempt, delivers", true, func(t *trial) { oldAttempt(t, true, 0) }},
	{"old attempt, saves", true, func(t *trial) { oldAttempt(t, true, syscall.SIGUSR1) }},
}

const bringsOwn = "this job runs its own coordinator and agents"

// keyDirs returns the directories with the checkpoints of a user's key.
func (t *trial) keyDirs(user, key string) []string {
	plain := filepath.Join(t.Home(user), ".fermata", "jobs", key)
	dirs, _ := filepath.Glob(plain + "@*") // the pattern is valid
	if _, err := os.Stat(plain); err == nil {
		dirs = append(dirs, plain)
	}
	return dirs
}

// succeedsAlone is succeeds for a job that has brought its own daemons, and must have removed the directory of its key.
func (j *job) succeedsAlone(key string) {
	j.succeeds()
	j.wantText(bringsOwn)
	j.t.require(len(j.t.keyDirs(j.user, key)) == 0, "job %s has left %v", j.id, j.t.keyDirs(j.user, key))
}

// processes returns those of the job on a node whose command line has some text. QEMU lacks the job's environment.
func (j *job) processes(node, text string) (pids []int) {
	own := j.inSlurm().Processes(node, j.field("JobID"))
	for pid, line := range j.t.Processes(node) {
		var parent int
		_, rest, _ := strings.Cut(readProc(pid, "status"), "\nPPid:")
		_, _ = fmt.Sscan(rest, &parent) // it may have ended
		if (own[pid] != "" || own[parent] != "") && strings.Contains(line, text) {
			pids = append(pids, pid)
		}
	}
	return pids
}

func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s) // it may have ended
	}
}

// longSuspension lasts longer than the coordinator waits for a node. Both stand still, so nothing may be restarted.
func longSuspension(t *trial) {
	j := t.submit(site.Alice, usual).working()
	t.admin("scontrol", "suspend", j.id)
	t.must(wait.For(t.ctx, 5*time.Second)) // Slurm warns the job first
	step := j.step()
	t.must(wait.For(t.ctx, 45*time.Second))
	t.require(j.step() == step && step < usual.steps, "the job has gone on from step %d to %d", step, j.step())
	t.admin("scontrol", "resume", j.id)
	j.succeedsAlone(j.id)
	j.hasRepeatedNothing()
	t.require(!strings.Contains(j.output(), "restarted"), "the job was restarted")
}

// movedJob: a second job continues the key of the first, and the node that had its second guest now leads. Its
// specification has other work, of which it must warn.
func movedJob(t *trial) {
	w := work{steps: 24}
	first := t.submit(site.Bob, w, "--nodelist=n1,n2", "--", "--key=moved", "--at-walltime=end").working()
	kept := first.step()
	t.run(site.Head, site.Bob, "scancel", "--signal=USR1", first.id)
	first.ends("FAILED", exitPaused)
	t.require(len(t.keyDirs(site.Bob, "moved")) == 1, "the checkpoints are not in the user's home")
	w.end = exitWith(5)
	later := t.submit(site.Bob, w, "--nodelist=n2,n3", "--", "--key=moved")
	later.resumes(kept, func() {})
	later.succeedsAlone("moved")
	later.wantText("the changes to cmdline have no effect")
}

// unshared: each node has its own /tmp.
func unshared(t *trial) {
	j := t.submit(site.Alice, short, "--", "--private-dir=/tmp/mine")
	j.ends("FAILED", -1)
	j.wantText("this node does not see the job's directory /tmp/mine/", "a file system that all nodes share")
	t.require(j.field("RestartCnt") == "0", "the job was requeued")
}

// tooSmall: an installation could run the job, but its own daemons leave too little.
func tooSmall(t *trial) {
	j := t.inDir("", "run image true", "--mem=600M")
	j.ends("FAILED", -1)
	j.wantText("the job's 600 MiB on a node leave no room for a container beside QEMU and the job's own daemons")
}

// neighbours: two users have the same key on the same nodes, and neither can read anything of the other.
func neighbours(t *trial) {
	flags := []string{"--nodelist=n1,n2", "--", "--key=same"}
	alice, bob := t.submit(site.Alice, work{steps: 160}, flags...), t.submit(site.Bob, work{steps: 150}, flags...)
	alice.working().checkpoint()
	bob.working()
	hers := fmt.Sprintf("/dev/shm/*-%[1]d-* /tmp/*-%[1]d-*", site.UIDs[site.Alice])
	for _, node := range []string{"n1", "n2"} {
		open := t.run(node, site.Bob, "sh", "-ec", "for d in "+hers+"; do test -d $d; ls $d 2>&- || :; done")
		t.require(open == "", "bob sees these files of alice on %s: %s", node, open)
	}
	bob.resumes(bob.step(), func() { t.admin("scontrol", "requeue", bob.id) })
	alice.succeedsAlone("same")
	bob.succeedsAlone("same")
	t.require(!strings.Contains(alice.output(), "restarted"), "alice's job was restarted")
}

// severalSteps: a job is requeued in the second of three commands. None may do its work twice.
func severalSteps(t *trial) {
	// The shell dies of SIGTERM, and Slurm kills the job's coordinator with it. An anchor takes the last checkpoint.
	script := "#!/bin/sh -e\n"
	works := []work{{steps: 2}, usual, short}
	for _, w := range works {
		script += "fermata slurm run " + t.write(site.Bob, w.spec(t.GuestDir)) + "\n"
	}
	j := t.sbatch(site.Bob, "--nodes=2", "--open-mode=append", t.write(site.Bob, script))
	j.awaitText("g1: step 5\n")
	j.resumes(j.step(), func() { t.admin("scontrol", "requeue", j.id) })
	j.ends("COMPLETED", 0)
	for _, w := range works {
		count := strings.Count(j.output(), fmt.Sprintf("g1: result %d\n", w.result()))
		t.require(count == 1, "the job has the result of %d steps %d times", w.steps, count)
	}
	t.require(len(t.keyDirs(site.Bob, j.id+"*")) == 0, "the job has left checkpoints")
}

// noEnvironment: the job knows only the path of the program.
func noEnvironment(t *trial) {
	j := t.sbatch(site.Bob, "--nodes=2", "--export=NONE", "--open-mode=append",
		"--wrap=exec "+site.Bundled+" slurm run "+t.write(site.Bob, usual.spec(t.GuestDir)))
	j.work = usual
	j.resumes(j.working().step(), func() { t.admin("scontrol", "requeue", j.id) })
	j.succeedsAlone(j.id)
	j.hasRepeatedNothing()
}

// fullMemory: the guest fills its memory with data that cannot be compressed. It, the daemons and a checkpoint fit into
// what Slurm enforces.
func fullMemory(t *trial) {
	const line = `../image sh -ec 'head -c 1048576 /dev/urandom >/tmp/seed
for i in $(seq 220); do echo $i; cat /tmp/seed; done >/tmp/large; md5sum </tmp/large >/tmp/sum; echo waiting
until [ -e go ]; do sleep 1; done; md5sum </tmp/large | cmp - /tmp/sum; echo same >result'`
	t.writeImage()
	t.alice("mkdir full")
	j := t.inDir("full", "run "+line, "--mem=800M", "--open-mode=append")
	j.awaitText("waiting\n")
	guests := j.processes(j.nodes()[0], "qemu-system")
	t.require(len(guests) == 1, "the job has the QEMU processes %v", guests)
	if t.HasCgroups() {
		charged := chargedMiB(guests[0], j.id)
		t.require(charged > 180, "the job is charged for %d MiB of its guest", charged)
		for _, pid := range j.processes(j.nodes()[0], "fermata") {
			t.require(strings.Contains(readProc(pid, "cgroup"), "/job_"+j.id+"/"), "process %d is outside the job", pid)
		}
	}
	j.checkpoint()
	j.requeueBefore("copied the results")
	j.checkpoint()
	t.alice("touch full/go")
	j.ends("COMPLETED", 0)
	t.wantFile("full/result", "same\n")
}

// sharedNode: the tasks of an array have one key and the same nodes. The last, whose ID is the array's, is requeued.
func sharedNode(t *trial) {
	const tasks = 3
	id := t.submit(site.Alice, usual, fmt.Sprint("--array=1-", tasks), "--nodelist=n1,n2", "--", "--key=sweep").id
	t.jobs = nil
	for i := range tasks {
		t.jobOf(site.Alice, fmt.Sprint(id, "_", i+1)).work = usual
	}
	last := t.jobs[tasks-1].working()
	last.resumes(last.step(), func() { t.admin("scancel", "--signal=USR1", last.id) })
	for i, j := range t.jobs {
		j.succeedsAlone(fmt.Sprint("sweep-", i+1))
		t.require(strings.Contains(j.output(), "restarted") == (j == last), "of the tasks, only the last may restart")
	}
}

func plainPreemption(t *trial) {
	j := t.submit(site.Alice, usual).working()
	j.resumes(j.step(), func() {
		t.sbatch(site.Bob, "--partition=urgent", "--nodes=3", "--exclusive", "--wrap=true").ends("COMPLETED", 0)
	})
	j.succeedsAlone(j.id)
	j.hasRepeatedNothing()
}

// killed: no process of a job gets to clean up. They all end, and the user's next job removes their files.
func killed(t *trial) {
	nodes := []string{"n1", "n2"}
	j := t.submit(site.Alice, work{steps: 400}, "--nodelist=n1,n2", "--no-requeue").working()
	var ours, guests []int
	for _, node := range nodes {
		ours, guests = append(ours, j.processes(node, "bin/fermata ")...), append(guests, j.processes(node, "qemu-")...)
	}
	t.require(len(guests) == 2, "the job has the QEMU processes %v", guests)
	// While the batch script stands still, Slurm kills nothing. So the guests must end with their agents.
	leader := j.processes("n1", "fermata slurm run")
	signalAll(slices.Concat(leader, ours), syscall.SIGSTOP)
	signalAll(slices.DeleteFunc(ours, func(pid int) bool { return slices.Contains(guests, pid) }), syscall.SIGKILL)
	t.await("the end of the guests", func() bool { return !slices.ContainsFunc(guests, isAlive) })
	signalAll(leader, syscall.SIGKILL)
	j.ends("FAILED", -1)
	t.must(t.AwaitIdle(t.ctx))
	for _, node := range nodes {
		t.require(len(t.Temporary(node)) == 2, "%s has %v, want the job's two directories", node, t.Temporary(node))
	}
	next := t.submit(site.Alice, short, "--nodelist=n1,n2")
	next.succeedsAlone(next.id) // tryAll then wants clean nodes
}

func isAlive(pid int) bool { return !slices.Contains([]byte{0, 'Z'}, labrun.ProcessState(pid)) }

// installationDown: a job must not begin anew with its own daemons, because the installation may have its checkpoints.
func installationDown(t *trial) {
	agent, err := t.Lab.AgentPID("n3")
	t.must(err)
	down := []int{agent}
	if coordinator, err := t.Lab.CoordinatorPID(); err == nil { // or else the lab has several
		down = append(down, coordinator)
	}
	heal, err := t.Lab.Lose(down...)
	t.must(err)
	defer func() { t.must(heal()) }()
	j := t.submit(site.Bob, short, "--nodes=1", "--nodelist=n3", "--", "--patience=3s", "--at-walltime=end")
	j.ends("FAILED", -1)
	_, err = os.Stat(filepath.Join(t.Home(site.Bob), ".fermata"))
	t.require(!strings.Contains(j.output(), bringsOwn) && os.IsNotExist(err), "the job has brought its own daemons")
	j.wantText("giving up after 3s")
}
