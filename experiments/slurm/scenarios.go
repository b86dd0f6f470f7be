package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	site "fermata/experiments/slurmsite"
)

// scenario is something that happens to a job.
type scenario struct {
	name  string
	alone bool // it disturbs the whole site; the others run at the same time
	run   func(*trial)
}

// kind returns the name without the arm of a measurement.
func (s scenario) kind() string {
	kind, _, _ := strings.Cut(s.name, ",")
	return kind
}

var scenarios = []scenario{
	{"walltime", false, walltime},
	{"warning signal", false, warningSignal},
	{"requeue", false, requeue},
	{"suspend", false, suspend},
	{"cancel", false, cancel},
	{"failure", false, ownFailure},
	{"key", false, laterJob},
	{"too large", false, tooLarge},
	{"two users", false, twoUsers},
	{"heterogeneous", false, heterogeneous},
	{"pbs", false, pbs},
	{"lsf", false, lsf},
	{"doctor", false, doctor},
	{"results left", false, resultsLeft},
	{"guest resets", false, guestResets},
	{"results", true, results},
	{"sif", true, sif},
	{"binds", true, binds},
	{"cloud image", true, cloudImage},
	{"array", true, array},
	{"preemption", true, preemption},
	{"drain", true, drain},
	{"node leaves", true, nodeLeaves},
	{"node dies", true, func(t *trial) { nodeDies(t, 0) }},
	{"node cut off", true, nodeCutOff},
	{"node reboots", true, nodeReboots},
	{"agent dead", true, agentDead},
	{"installation down", true, installationDown},
	{"strict", true, strict},
	{"coordinators dead", true, func(t *trial) { outage(t, killCoordinators) }},
	{"no quorum", true, func(t *trial) { outage(t, loseQuorum) }},
	{"repository full", true, func(t *trial) { outage(t, func(t *trial) func() error { return t.Repository.Refuse(syscall.ENOSPC) }) }},
	{"repository hangs", true, func(t *trial) { outage(t, func(t *trial) func() error { return t.Repository.Hang() }) }},
}

// expedited are the scenarios for Slurm 25.11 and later.
var expedited = []scenario{
	{"expedite", false, expedite},
	{"expedite, failure", false, expediteFailure},
	{"expedite, node dies", true, func(t *trial) { nodeDies(t, 0, "--requeue=expedite") }},
}

var (
	short = work{steps: 4}
	usual = work{steps: 60}
)

const exitPaused = 75

// walltime: the work takes longer than the time limit, less the margin.
func walltime(t *trial) {
	j := t.submit(site.Alice, work{steps: 140}, "--time=1")
	j.awaitText("the job's time is nearly over")
	j.resumes(j.step(), func() {})
	j.succeeds()
	j.hasRepeatedNothing()
}

// warningSignal: Slurm sends SIGUSR1 soon after the start, long before the last checkpoint is due.
func warningSignal(t *trial) {
	j := t.submit(site.Alice, work{steps: 400}, "--time=10", "--signal=B:USR1@540", "--", "--at-walltime=end")
	j.ends("FAILED", exitPaused)
	t.require(savedLine.MatchString(j.output()), "the job has taken no last checkpoint")
}

func requeue(t *trial) {
	j := t.submit(site.Alice, usual).working()
	j.resumes(j.step(), func() { t.admin("scontrol", "requeue", j.id) })
	j.succeeds()
}

// expedite: an expedited job goes on after a warning and after a requeue by hand.
func expedite(t *trial) {
	j := t.submit(site.Alice, work{steps: 100}, "--requeue=expedite").working()
	j.resumes(j.step(), func() { t.admin("scancel", "--signal=USR1", j.id) })
	j.resumes(j.step(), func() { t.admin("scontrol", "requeue", j.id) })
	j.succeeds()
}

// expediteFailure: Slurm holds an expedited job that fails by itself, instead of ending it.
func expediteFailure(t *trial) {
	j := t.submit(site.Alice, work{steps: 4, end: exitWith(3)}, "--requeue=expedite")
	j.awaitText("g1: result")
	t.await("the job to be held", func() bool { return strings.Contains(j.field("Reason"), "held") })
	t.run(site.Head, j.user, "scancel", j.id)
	j.ends("CANCELLED", -1)
}

func suspend(t *trial) {
	j := t.submit(site.Alice, usual).working()
	guest := t.show(j.cluster(j.id)).Guests[0].PID
	t.admin("scontrol", "suspend", j.id)
	t.await("the guests to stand still", func() bool {
		before := readProc(guest, "schedstat")
		time.Sleep(2 * time.Second)
		return !t.HasCgroups() || readProc(guest, "schedstat") == before && labrun.ProcessState(guest) != 'S'
	})
	t.admin("scontrol", "resume", j.id)
	j.succeeds()
	t.require(!strings.Contains(j.output(), "restarted"), "the job was restarted")
}

func readProc(pid int, name string) string {
	content, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name)) // the caller misses what it looks for
	return string(content)
}

// cancel: the job stays cancelled, and its cluster runs nowhere else.
func cancel(t *trial) {
	j := t.submit(site.Alice, work{steps: 400}).working()
	t.run(site.Head, j.user, "scancel", j.id)
	j.ends("CANCELLED", -1)
	t.require(savedLine.MatchString(j.output()), "the job has taken no last checkpoint")
	j.hasRepeatedNothing()
	t.await("the cluster to stop", func() bool { return t.show(j.cluster(j.id)).State == "stopped" })
	t.refused("runs only inside a batch job", site.Head, site.Root, "fermata", "restart", j.cluster(j.id))
	t.require(j.field("State") == "CANCELLED", "the job has come back")
}

func ownFailure(t *trial) {
	exits := t.submit(site.Alice, work{steps: 4, end: exitWith(3)})
	panics := t.submit(site.Alice, work{steps: 4, end: "echo c >/proc/sysrq-trigger"})
	exits.ends("FAILED", 3)
	exits.hasResult()
	const aborted = 11
	panics.ends("FAILED", aborted)
}

// laterJob: three jobs get the same key in three ways. The second must not disturb the first, and the third
// continues it. In the end, the guests power off.
func laterJob(t *trial) {
	w := work{steps: 100, end: "exec <&- >&-; sleep 1; poweroff -f"}
	first := t.submit(site.Bob, w, "--export=NONE", "--fermata-key=sim", "--fermata-interval=7m", "--fermata-at-walltime=end").working()
	interval := t.show(first.cluster("sim")).Schedule.IntervalMS
	t.require(interval == 7*60_000, "the interval is %d ms, want 7 minutes", interval)
	const exists = 4
	t.submit(site.Bob, w, "--export=ALL,FERMATA_KEY=sim").ends("FAILED", exists)
	kept := first.step()
	t.run(site.Head, site.Bob, "scancel", "--signal=USR1", first.id)
	first.ends("FAILED", exitPaused)
	later := t.submit(site.Bob, w, "--comment=fermata:key=sim")
	later.resumes(kept, func() {})
	later.succeeds()
	t.await("the cluster to be deleted", func() bool { return t.Fermata(t.ctx, nil, "checkpoints", "list", later.cluster("sim")) != nil })
}

func twoUsers(t *trial) {
	flags := []string{"--nodelist=n1,n2", "--", "--key=same"}
	alice, bob := t.submit(site.Alice, work{steps: 400}, flags...), t.submit(site.Bob, work{steps: 400}, flags...)
	alice.working().checkpoint()
	bob.working()
	as := func(j *job, args ...string) []string {
		return append([]string{"FERMATA_JOB=" + j.id, "fermata"}, args...)
	}
	list := t.run("n1", bob.user, as(bob, "cluster", "list")...)
	t.require(strings.Contains(list, bob.cluster("same")) && !strings.Contains(list, alice.cluster("same")), "bob sees %s", list)
	hers := alice.cluster("same")
	for _, args := range [][]string{{"cluster", "show", hers}, {"cluster", "console", hers, "g1"}, {"checkpoint", hers}, {"checkpoints", "list"}, {"events"}} {
		t.refused("does not have that cluster", "n1", bob.user, as(bob, args...)...)
	}
	t.refused("only operators", "n1", bob.user, as(bob, "node", "cordon", "n1")...)
	t.refused("permission denied", "n1", bob.user, as(alice, "cluster", "list")...)

	secret := t.write(site.Alice, "secret")
	thief := t.submitSpec(site.Bob, "name: x\nguests: [{name: g, memory: 128MiB, kernel: "+secret+"}]")
	thief.ends("FAILED", -1)
	t.require(strings.Contains(thief.output(), "permission denied"), "bob's guest was not denied a file of alice")

	t.run("n1", alice.user, as(alice, "rollback", "--eager", hers)...) // so that the agent writes the guests' memory
	for _, g := range t.show(hers).Guests {
		t.require(strings.Contains(readProc(g.PID, "status"), fmt.Sprintf("Uid:\t%[1]d\t%[1]d\t%[1]d", site.UIDs[site.Alice])), "guest %s is not alice's", g.Name)
		t.require(!t.HasCgroups() || chargedMiB(g.PID, alice.id) > 20, "job %s is not charged for the memory of guest %s", alice.id, g.Name)
	}

	copied := t.run("n1", bob.user, "sh", "-c", "mkdir -p copy && cp -r /run/fermata-jobs/"+bob.id+" copy && echo $PWD/copy")
	t.admin("scancel", alice.id, bob.id)
	bob.ends("CANCELLED", -1)
	t.refused("does not run a cluster", "n1", bob.user, append([]string{"FERMATA_JOBS_DIR=" + copied}, as(bob, "cluster", "list")...)...)
}

// chargedMiB returns the shared memory that is charged to the control group of a process, if that belongs to the job.
func chargedMiB(pid int, job string) int {
	_, group, _ := strings.Cut(readProc(pid, "cgroup"), ":memory:")
	group, _, _ = strings.Cut(group, "\n")
	stat, _ := os.ReadFile(filepath.Join("/sys/fs/cgroup/memory", group, "memory.stat")) // without it, nothing is charged
	var bytes int
	if _, rest, _ := strings.Cut(string(stat), "\nshmem "); strings.Contains(group, "/job_"+job+"/") {
		_, _ = fmt.Sscan(rest, &bytes) // likewise
	}
	return bytes >> 20
}

// heterogeneous: each component has a cluster.
func heterogeneous(t *trial) {
	spec := t.write(site.Alice, short.spec(t.GuestDir))
	script := fmt.Sprintf("#!/bin/sh\n#SBATCH -N1\n#SBATCH hetjob\n#SBATCH -N2\n"+
		"fermata slurm run %[1]s --het-group=0 && srun --het-group=1 -N1 -n1 --overlap fermata slurm run %[1]s --het-group=1\n", spec)
	j := t.sbatch(site.Alice, t.write(site.Alice, script))
	j.work = short
	j.succeeds()
	id, _ := strconv.Atoi(j.id) // sbatch has printed it
	j.awaitText("started " + j.cluster(strconv.Itoa(id+1)))
}

// tooLarge: a job whose guests have more memory than its allocation fails at once, and says why.
func tooLarge(t *trial) {
	if !t.HasCgroups() {
		return // Slurm then enforces no limit
	}
	kernel, _ := guests.DiskImageFiles(t.GuestDir)
	j := t.submitSpec(site.Alice, "name: x\nguests: [{name: g, memory: 1GiB, kernel: "+kernel+"}]", "--nodes=1", "--mem=300M")
	j.ends("FAILED", -1)
	t.require(strings.Contains(j.output(), "the job has 300 MiB"), "the job does not name its allocation")
}

func doctor(t *trial) {
	for _, machine := range []string{site.Head, "n1"} {
		report := t.run(machine, site.Root, "fermata", "slurm", "doctor")
		checks, _, _ := strings.Cut(report, "\n\n")
		expected := strings.Count(checks, "cred_expire") // this site sets it to save time
		t.require(!strings.Contains(checks, "fail") && (!t.HasCgroups() || strings.Count(checks, "warn") == expected), "on %s: %s", machine, report)
	}
}

// array: of eight tasks, the last one is requeued, whose ID is also that of the array.
func array(t *trial) {
	const tasks = 8
	id := t.submit(site.Alice, usual, fmt.Sprint("--array=1-", tasks), "--fermata-key=sweep").id
	t.jobs = nil
	for i := range tasks {
		t.jobOf(site.Alice, fmt.Sprint(id, "_", i+1)).work = usual
	}
	last := t.jobs[tasks-1].working()
	last.resumes(last.step(), func() { t.admin("scancel", "--signal=USR1", last.id) })
	for _, j := range t.jobs {
		j.succeeds()
		t.require(strings.Contains(j.output(), "restarted") == (j == last), "task %s: restarted, or not, against the expectation", j.id)
	}
}

// preemption: the job gives way within its grace time. While it waits, its next nodes read its checkpoint.
func preemption(t *trial) {
	t.must(t.SetHookFlags("--prefetch"))
	defer func() { t.must(t.SetHookFlags("")) }()
	j := t.submit(site.Alice, usual).working()
	j.resumes(j.step(), func() {
		urgent := t.sbatch(site.Bob, "--partition=urgent", "--nodes=3", "--exclusive", "--wrap=sleep 300")
		j.awaitText("requeueing the job")
		read := t.Repository.BytesRead()
		t.await("the prefetch", func() bool { return t.Repository.BytesRead() > read+10<<20 })
		t.require(j.field("State") == "PENDING", "the checkpoint was read although the job is not pending")
		t.await("the urgent job", func() bool { return urgent.field("State") == "RUNNING" })
		t.admin("scancel", urgent.id)
	})
	j.succeeds()
	j.hasRepeatedNothing()
}

// drain: an administrator moves the job away from a node.
func drain(t *trial) {
	j := t.submit(site.Alice, usual).working()
	node := j.nodes()[0]
	t.admin("scontrol", "update", "NodeName="+node, "State=DRAIN", "Reason=maintenance")
	defer t.admin("scontrol", "update", "NodeName="+node, "State=RESUME")
	j.resumes(j.step(), func() { t.admin("scontrol", "requeue", j.id) })
	t.require(!slices.Contains(j.nodes(), node), "the job is on node %s again", node)
	j.succeeds()
}

// nodeDies: a node dies with everything on it. The job script runs on that with the index 0.
func nodeDies(t *trial, index int, flags ...string) {
	j := t.submit(site.Alice, usual, flags...).working()
	node := j.nodes()[index]
	defer func() { t.must(t.Reboot(t.ctx, node)) }()
	j.resumes(j.checkpoint(), func() { t.must(t.KillNode(t.ctx, node)) })
	j.succeeds()
}

// nodeCutOff: slurmd is lost, but the node's guest keeps running. It must be isolated before its successor runs, and
// ended when the node is back.
func nodeCutOff(t *trial) {
	j := t.submit(site.Alice, work{steps: 80}).working()
	node, placed := j.nodes()[1], t.show(j.cluster(j.id)).Guests
	old := placed[slices.IndexFunc(placed, func(g printed.Guest) bool { return g.Node == node })].PID
	reconnect := sync.OnceFunc(func() { t.must(t.Reconnect(t.ctx, node)) })
	defer reconnect()
	j.resumes(j.checkpoint(), func() { t.must(t.KillSlurmd(t.ctx, node)) })
	log := labrun.Tail(filepath.Join(t.Lab.Dir, "nodes", node, "agent.log"))
	t.require(labrun.ProcessState(old) == 0 || strings.Contains(log, "the guests are isolated"), "the old guest runs, and is not isolated")
	reconnect()
	t.await("the end of the old guest", func() bool { return labrun.ProcessState(old) == 0 })
	j.succeeds()
}

// nodeReboots: a node is back before Slurm has missed it. If Slurm does not requeue the job, the cluster recovers on
// the job's other node.
func nodeReboots(t *trial) {
	j := t.submit(site.Alice, work{steps: 120}).working()
	node := j.nodes()[1]
	j.checkpoint()
	t.must(errors.Join(t.KillNode(t.ctx, node), t.Reboot(t.ctx, node)))
	j.succeeds()
	t.require(strings.Count(j.output(), "g1: step 1\n") == 1, "the job has begun afresh")
}

// killAgent kills the agent of a node. It is replaced when heal is called.
func killAgent(t *trial, node string) (heal func()) {
	pid, err := t.Lab.AgentPID(node)
	t.must(err)
	replace, err := t.Lab.Lose(pid)
	t.must(err)
	return func() { t.must(replace()) }
}

// agentDead: the epilog alone frees the node.
func agentDead(t *trial) {
	j := t.submit(site.Alice, work{steps: 400}).working()
	node := j.nodes()[1]
	defer killAgent(t, node)()
	t.admin("scancel", "--signal=KILL", j.id)
	j.ends("CANCELLED", -1)
	t.must(t.AwaitIdle(t.ctx))
	left, err := t.Leftovers()
	t.must(err)
	left = slices.DeleteFunc(left, func(path string) bool {
		return strings.Contains(path, "/state/guests/") || strings.Contains(path, "--follow")
	})
	t.require(len(left) == 0, "left without an agent: %v", left)
}

// strict: by default a dead agent harms no other job. With --strict, its node is drained.
func strict(t *trial) {
	defer killAgent(t, "n3")()
	t.sbatch(site.Bob, "--nodelist=n3", "--wrap=true").ends("COMPLETED", 0)
	t.must(t.SetHookFlags("--strict"))
	defer func() { t.must(t.SetHookFlags("")) }()
	j := t.sbatch(site.Bob, "--nodelist=n3", "--wrap=true")
	t.await("the job to be held", func() bool { return strings.Contains(j.field("Reason"), "held") })
	reason := t.admin("sinfo", "--noheader", "--partition=main", "--nodes=n3", "--format=%E")
	t.admin("scancel", j.id)
	t.admin("scontrol", "update", "NodeName=n3", "State=RESUME")
	t.require(strings.Contains(reason, "the node agent is not running"), "the node is drained because of %q", reason)
}

func killCoordinators(t *trial) (heal func() error) {
	all, err := t.Lab.Coordinators(t.ctx)
	t.must(err)
	heal, err = t.Lab.Lose(all[0].PID, all[1].PID)
	t.must(err)
	return heal
}

func loseQuorum(t *trial) (heal func() error) {
	members, err := t.Lab.EtcdMembers(t.ctx)
	t.must(err)
	heal, err = t.Lab.Lose(members[:2]...)
	t.must(err)
	return heal
}

// outage: a job is requeued while Fermata cannot work, so that all four hooks run then. Other jobs must not notice
// it, and the job must go on afterwards. A hook that took too long would drain its node.
func outage(t *trial, cause func(*trial) (heal func() error)) {
	j := t.submit(site.Alice, work{steps: 120}, "--fermata-interval=1h").working()
	j.resumes(j.checkpoint(), func() {
		heal := cause(t)
		defer func() { t.must(heal()) }()
		t.admin("scontrol", "requeue", j.id)
		t.sbatch(site.Bob, "--nodes=3", "--wrap=srun true").ends("COMPLETED", 0)
		t.await("the next attempt", func() bool { return j.field("State") == "RUNNING" })
	})
	j.succeeds()
}
