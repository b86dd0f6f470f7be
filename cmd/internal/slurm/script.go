package slurm

import (
	"bytes"
	"context"
	"os"
	"strconv"
	"strings"
)

// Script says how the script of a job has started this process.
type Script struct {
	Batch    bool   // there is a batch script, which a requeue starts again
	Dir      string // from which the job was submitted
	Launched bool   // srun has started this process, or an ancestor
	Tasks    int    // so many times
	Process  string // the PID of the batch script, unless Launched
	Replaced bool   // this process has replaced the batch script
}

// Script returns how this process was started.
func (j Job) Script() Script {
	task := j.getenv("SLURM_TASK_PID")
	s := Script{Batch: j.getenv("ENVIRONMENT") == "BATCH", Dir: j.getenv("SLURM_SUBMIT_DIR"), Tasks: 1}
	// A job that a step has submitted inherits that step's variables.
	if s.Launched = j.getenv("SLURM_STEP_ID") != "" && !isBatchTask(task); !s.Launched {
		s.Process, s.Replaced = task, task == strconv.Itoa(os.Getpid())
	} else if n, err := strconv.Atoi(j.getenv("SLURM_STEP_NUM_TASKS")); err == nil && j.getenv("SLURM_PTY_PORT") == "" {
		s.Tasks = n // with --pty, only the first task reads what the user types
	}
	return s
}

// isBatchTask reports whether the parent of a process calls itself "slurmstepd: [17.batch]".
func isBatchTask(pid string) bool {
	status, _ := os.ReadFile("/proc/" + pid + "/status") // then it has no parent
	_, rest, _ := strings.Cut(string(status), "\nPPid:\t")
	parent, _, _ := strings.Cut(rest, "\n")
	title, err := os.ReadFile("/proc/" + parent + "/cmdline")
	return err == nil && parent != "" && bytes.Contains(title, []byte(".batch]"))
}

// OwnRestarts returns Restarts, or 0 if the job has only inherited that count. Slurm sets no variable in a first
// attempt, so that keeps the one of a job that has submitted it. Otherwise the variable is right, whereas Slurm may
// already count a later attempt. The variable also holds where squeue does not tell the count.
func (j Job) OwnRestarts(ctx context.Context) (int, error) {
	if j.Restarts == 0 {
		return 0, nil
	}
	count, known, err := j.number(ctx, "RestartCnt")
	if known && count == 0 {
		return 0, nil
	}
	return j.Restarts, err
}

// IsCurrent reports whether Slurm still runs the attempt that Restarts counts, and has not requeued it.
func (j Job) IsCurrent(ctx context.Context) (bool, error) {
	if state, err := j.field(ctx, "%T"); state != "RUNNING" {
		return false, err
	}
	count, known, err := j.number(ctx, "RestartCnt")
	return err == nil && (!known || count == int64(j.Restarts)), err
}

// Preempted reports whether Slurm has chosen the job for preemption. Without an answer, it has not.
func (j Job) Preempted(ctx context.Context) bool {
	seconds, known, _ := j.number(ctx, "PreemptTime")
	return known && seconds > 0
}

// OwnJobs returns the IDs of all jobs of this user that Slurm still knows, and so could requeue.
func OwnJobs(ctx context.Context) ([]string, error) {
	out, err := run(ctx, "squeue", "--noheader", "--all", "--array", "--states=all", "--user", strconv.Itoa(os.Getuid()),
		"--format", "%A")
	return strings.Fields(out), err
}

// Suspended reports whether Slurm has suspended or stopped a job. Without an answer, it has not.
func Suspended(ctx context.Context, id string) bool {
	state, _ := run(ctx, "squeue", "--noheader", "--jobs", id, "--format", "%T")
	return strings.Contains(state, "SUSPENDED") || strings.Contains(state, "STOPPED")
}
