package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/nodeagent/admission"
)

// jobHost is a node with an admitted job, scripts in place of the batch system's commands, and no coordinator.
type jobHost struct {
	t   *testing.T
	dir string
}

func newJobHost(t *testing.T, id string, commands map[string]string) jobHost {
	t.Parallel()
	h := jobHost{t, t.TempDir()}
	record, err := json.Marshal(admission.Job{ID: id, UID: 1000, Coordinators: []string{"unix:" + h.dir + "/none"}})
	files := map[string]string{
		"cluster.yaml": "name: any\nguests: [{name: a, memory: 16MiB, kernel: /boot/vmlinuz}]\n", "nodes": "n1\n",
		"jobs/" + id + "/anchor": "", "jobs/" + id + "/admission.json": string(record),
	}
	for name, script := range commands {
		files[name] = "#!/bin/sh\necho \"$@\" >>" + name + ".calls\n" + script + "\n"
	}
	self, selfErr := os.Executable()
	err = errors.Join(err, selfErr, os.MkdirAll(filepath.Join(h.dir, "jobs", id), 0o755),
		os.Symlink(self, h.dir+"/fermata"))
	syscall.ForkLock.RLock() // a child of another test must not inherit a script that is open for writing
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o755))
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// calls returns the arguments of each call of a command.
func (h jobHost) calls(command string) []string {
	text, _ := os.ReadFile(filepath.Join(h.dir, command+".calls")) // it was never called
	return slices.Collect(strings.Lines(string(text)))
}

// run runs a job script, and returns its exit status and its notices.
func (h jobHost) run(script string, variables ...string) (status int, notices string) {
	ctx, cancel := context.WithTimeout(h.t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", script)
	cmd.Dir = h.dir
	cmd.Env = append(variables, playProgram+"=1", "PATH="+h.dir+":/usr/bin:/bin", "FERMATA_JOBS_DIR="+h.dir+"/jobs")
	output, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		h.t.Fatal(err)
	}
	for lines := bufio.NewScanner(output); lines.Scan(); {
		notices += lines.Text() + "\n"
	}
	_ = cmd.Wait() // the status says it
	return cmd.ProcessState.ExitCode(), notices
}

// runPBSSample runs the sample with the name that PBS gives a job by default.
func (h jobHost) runPBSSample() (status int, notices string) {
	sample, err := os.ReadFile("../../configs/pbs/job.sh")
	if err != nil {
		h.t.Fatal(err)
	}
	return h.run(strings.Replace(string(sample), "--time 4h", "--time 4h --patience 0s", 1),
		"PBS_JOBID=17.head", "PBS_JOBNAME=job.sh", "PBS_O_WORKDIR="+h.dir, "PBS_NODEFILE="+h.dir+"/nodes")
}

func TestJobRun_NeedsNoOutputOfItsLauncher(t *testing.T) {
	h := newJobHost(t, "17-head", map[string]string{"pbsdsh": `shift; exec "$@" </dev/null >job.out 2>&1`, "qsub": ""})
	// The job has no certificate, and finds that out when it turns to the coordinator.
	if _, notices := h.runPBSSample(); !strings.Contains(notices, "job.pem") {
		t.Errorf("the job has not tried to reach the coordinator:\n%s", notices)
	}
}

func TestJobRun_DoesNotComeBackAfterSIGTERM(t *testing.T) {
	h := newJobHost(t, "17-head", map[string]string{"pbsdsh": "kill -TERM $PPID; exec cat", "qsub": ""})
	if status, notices := h.runPBSSample(); status != 75 || len(h.calls("qsub")) > 0 {
		t.Errorf("status %d, and qsub %q; want 75 and no successor\n%s", status, h.calls("qsub"), notices)
	}
}

// timesOutOnce is a command of Slurm whose first call gets no answer.
const timesOutOnce = `[ "$(wc -l <"$0.calls")" -gt 1 ] ||
{ echo "Socket timed out on send/recv operation" >&2; exit 1; }`

const slurmScript = "exec fermata slurm run cluster.yaml"

func TestSlurmRun_RepeatsCommandsThatTimeOut(t *testing.T) {
	h := newJobHost(t, "17", map[string]string{"squeue": timesOutOnce, "scontrol": timesOutOnce, "srun": "exit 1"})
	status, notices := h.run(slurmScript, "SLURM_JOB_ID=17", "SLURM_RESTART_COUNT=1")
	if status != 75 || len(h.calls("srun")) != 1 || len(h.calls("scontrol")) != 2 {
		t.Errorf("status %d, srun %q, scontrol %q\n%s", status, h.calls("srun"), h.calls("scontrol"), notices)
	}
}

func TestSlurmRun_IsRequeuedIfItCannotReadItsComment(t *testing.T) {
	refuses := `echo "Requested operation is presently disabled" >&2; exit 1`
	h := newJobHost(t, "17", map[string]string{"squeue": "exit 1", "scontrol": refuses, "srun": ""})
	status, notices := h.run(slurmScript+" --patience 1s", "SLURM_JOB_ID=17")
	if status != 75 || len(h.calls("srun")) > 0 || len(h.calls("scontrol")) != 1 {
		t.Errorf("status %d, srun %q, scontrol %q\n%s", status, h.calls("srun"), h.calls("scontrol"), notices)
	}
}

// A site's wrapper that adds --format makes squeue refuse --Format.
func TestSlurmRun_ContinuesIfSqueueDoesNotCountRestarts(t *testing.T) {
	const wrapper = `case "$*" in *--Format*) echo "-O (--Format) is incompatible with -o (--format)" >&2; exit 1; esac`
	h := newJobHost(t, "17", map[string]string{"squeue": wrapper, "scontrol": "", "srun": "exit 1"})
	_, notices := h.run(slurmScript+" --patience 1s", "SLURM_JOB_ID=17", "SLURM_RESTART_COUNT=1")
	if len(h.calls("srun")) == 0 {
		t.Errorf("the job has not turned to its nodes:\n%s", notices)
	}
}

// Otherwise two commands of one attempt can disagree on its number, and the second takes the result of the first.
func TestSlurmRun_AsksAgainForTheCountOfRestarts(t *testing.T) {
	const busy = `case "$*" in *RestartCnt*) [ -e asked ] && exec echo 0
: >asked; echo "Socket timed out" >&2; exit 1; esac`
	h := newJobHost(t, "17", map[string]string{"squeue": busy, "scontrol": "", "srun": "exit 1"})
	_, notices := h.run(slurmScript, "SLURM_JOB_ID=17", "SLURM_RESTART_COUNT=1")
	// A first attempt is not requeued if its nodes fail it.
	calls := strings.Join(h.calls("squeue"), "")
	if strings.Count(calls, "RestartCnt") != 2 || len(h.calls("srun")) == 0 || len(h.calls("scontrol")) > 0 {
		t.Errorf("the job has asked squeue:\n%s\n%s", calls, notices)
	}
}

// A requeue would meet the same squeue, for ever.
func TestSlurmRun_FailsIfSqueueNeverCountsRestarts(t *testing.T) {
	const wrapper = `case "$*" in *RestartCnt*) echo "unsupported option" >&2; exit 1; esac`
	h := newJobHost(t, "17", map[string]string{"squeue": wrapper, "scontrol": "", "srun": ""})
	status, notices := h.run(slurmScript+" --patience 1s", "SLURM_JOB_ID=17", "SLURM_RESTART_COUNT=1")
	if status == 0 || len(h.calls("scontrol")) > 0 || !strings.Contains(notices, "Slurm's own squeue") {
		t.Errorf("status %d, scontrol %q\n%s", status, h.calls("scontrol"), notices)
	}
}

func TestSlurmRun_IsRequeuedIfSlurmFallsSilentBetweenTwoQuestions(t *testing.T) {
	const dies = `[ -e down ] || exec touch down; echo "Unable to contact slurm controller" >&2; exit 1`
	h := newJobHost(t, "17", map[string]string{"squeue": dies, "scontrol": "", "srun": ""})
	status, notices := h.run(slurmScript+" --patience 0s", "SLURM_JOB_ID=17", "SLURM_RESTART_COUNT=1")
	if status != 75 || len(h.calls("srun")) > 0 || len(h.calls("scontrol")) != 1 {
		t.Errorf("status %d, srun %q, scontrol %q\n%s", status, h.calls("srun"), h.calls("scontrol"), notices)
	}
}

// The first command may have saved work. If the second ran, the job would end well without that.
func TestSlurmRun_BeginsNoCommandAfterOneThatSlurmHasNotAnswered(t *testing.T) {
	const script = `export SLURM_TASK_PID=$$; fermata slurm run cluster.yaml --patience 0s
: >up; fermata slurm run cluster.yaml --patience 0s --key second`
	for question, pattern := range map[string]string{"the comment": "*", "the count": "*RestartCnt*"} {
		t.Run(question, func(t *testing.T) {
			silent := `[ -e up ] || case "$*" in ` + pattern + `) echo "Socket timed out" >&2; exit 1; esac`
			h := newJobHost(t, "17", map[string]string{"squeue": silent, "scontrol": "exit 1", "srun": "exit 1"})
			batch := []string{"SLURM_JOB_ID=17", "ENVIRONMENT=BATCH", "SLURM_SUBMIT_DIR=" + h.dir}
			status, notices := h.run(script, append(batch, "SLURM_RESTART_COUNT=1")...)
			if status != 75 || len(h.calls("srun")) > 0 {
				t.Errorf("status %d, srun %q\n%s", status, h.calls("srun"), notices)
			}
			if _, notices = h.run(script, append(batch, "SLURM_RESTART_COUNT=2")...); len(h.calls("srun")) == 0 {
				t.Errorf("the next attempt has not turned to its nodes:\n%s", notices)
			}
		})
	}
}

// A script that traps SIGTERM outlives its requeue. And a count that the first attempt has inherited is also that of
// the second, which only Slurm can tell from the first if srun is involved.
func TestSlurmRun_TellsAScriptThatOutlivesItsRequeueFromTheNextAttempt(t *testing.T) {
	const (
		command = "fermata slurm run cluster.yaml --patience 0s"
		squeue  = `[ -n "$STATE" ] || { echo "Socket timed out" >&2; exit 1; }
case "$*" in *RestartCnt*) echo $COUNT;; *%T) [ $STATE != silent ] || STATE= exec "$0"; echo $STATE;; esac`
		direct, launched = "SLURM_TASK_PID=1", "SLURM_STEP_ID=0"
	)
	for name, c := range map[string]struct {
		first, second, state, count string
		begins, requeues            bool
	}{
		"the same script":              {direct, direct, "COMPLETING", "2", false, false},
		"the same step of srun":        {launched, launched, "COMPLETING", "1", false, false},
		"a script on a lost node":      {direct, direct, "RUNNING", "2", false, false},
		"the next attempt":             {launched, direct, "RUNNING", "1", true, true},
		"the next attempt under srun":  {direct, launched, "RUNNING", "1", true, true},
		"both attempts under srun":     {launched, launched, "RUNNING", "1", true, true},
		"an attempt without an answer": {launched, launched, "silent", "1", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			const signals = `(sleep 0.2; kill -TERM $PPID) >/dev/null 2>&1 &`
			h := newJobHost(t, "17", map[string]string{"squeue": squeue, "scontrol": signals, "srun": "exit 1"})
			batch := []string{"SLURM_JOB_ID=17", "ENVIRONMENT=BATCH", "SLURM_SUBMIT_DIR=" + h.dir, "SLURM_RESTART_COUNT=1"}
			if status, notices := h.run(command, append(batch, c.first)...); status != 75 || len(h.calls("scontrol")) != 1 {
				t.Fatalf("status %d, scontrol %q; want a requeue\n%s", status, h.calls("scontrol"), notices)
			}
			status, notices := h.run(command, append(batch, c.second, "STATE="+c.state, "COUNT="+c.count)...)
			begins, requeues := len(h.calls("srun")) > 0, len(h.calls("scontrol")) > 1
			if begins != c.begins || requeues != c.requeues || status != 75 {
				t.Errorf("status %d, srun %q, scontrol %q\n%s", status, h.calls("srun"), h.calls("scontrol"), notices)
			}
		})
	}
}

// Slurm signals the processes of a job some time after its requeue, and one after the other.
func TestSlurmRun_EndsAfterItsScript(t *testing.T) {
	const signals = `(sleep 0.2; kill -TERM $PPID; sleep 0.2; kill -TERM $SLURM_TASK_PID) >/dev/null 2>&1 &`
	for name, id := range map[string]string{"a launcher fails": "17", "the prolog was skipped": "18"} {
		t.Run(name, func(t *testing.T) {
			h := newJobHost(t, "17", map[string]string{"squeue": "", "scontrol": signals, "srun": "exit 1", "mv": ""})
			_, notices := h.run("export SLURM_TASK_PID=$$; fermata slurm run cluster.yaml; mv result result.1; true",
				"SLURM_JOB_ID="+id, "SLURM_RESTART_COUNT=1", "ENVIRONMENT=BATCH", "SLURM_SUBMIT_DIR="+h.dir)
			if len(h.calls("scontrol")) != 1 || len(h.calls("mv")) > 0 {
				t.Errorf("scontrol %q, mv %q; want a requeue, and no more\n%s", h.calls("scontrol"), h.calls("mv"), notices)
			}
		})
	}
}
