package slurmsite

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/wait"
)

// Job is a job of the site, or a task of an array.
type Job struct {
	Site     *Site
	User, ID string // that of a task is ARRAY_INDEX
}

// Submit runs sbatch, or a command that ends in it, and returns the job. That must have --parsable.
func (s *Site) Submit(ctx context.Context, user string, command ...string) (Job, error) {
	id, err := s.Run(ctx, Head, user, command...)
	return Job{s, user, id}, err
}

func (j Job) admin(ctx context.Context, args ...string) (string, error) {
	return j.Site.Run(ctx, Head, Root, args...)
}

// fields returns a field of squeue(1) for each task.
func (j Job) fields(ctx context.Context, name string) ([]string, error) {
	out, err := j.admin(ctx, "squeue", "--noheader", "--states=all", "--array", "--jobs", j.ID, "--Format", name+":100")
	all := strings.Split(out, "\n")
	for i := range all {
		all[i] = strings.TrimSpace(all[i])
	}
	return all, err
}

// Field returns a field of squeue(1).
func (j Job) Field(ctx context.Context, name string) (string, error) {
	all, err := j.fields(ctx, name)
	return all[0], err
}

// Tasks returns the tasks of an array, or else the job itself.
func (j Job) Tasks(ctx context.Context) (tasks []Job, _ error) {
	indices, err := j.fields(ctx, "ArrayTaskID")
	if err != nil || indices[0] == "N/A" {
		return []Job{j}, err
	}
	for _, index := range slices.Sorted(slices.Values(indices)) {
		tasks = append(tasks, Job{j.Site, j.User, j.ID + "_" + index})
	}
	return tasks, nil
}

// Nodes returns the nodes that the job has, or had when it ended.
func (j Job) Nodes(ctx context.Context) ([]string, error) {
	list, err := j.Field(ctx, "NodeList")
	if err == nil {
		list, err = j.admin(ctx, "scontrol", "show", "hostnames", list)
	}
	return strings.Fields(list), err
}

// IsFinal reports whether a job in this state has ended for good.
func IsFinal(state string) bool {
	final := []string{"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED"}
	return slices.Contains(final, state)
}

// Ending is how a job has ended.
type Ending struct {
	State          string
	Status, Signal int
}

// Wait waits for the end of the job.
func (j Job) Wait(ctx context.Context, patience time.Duration) (e Ending, err error) {
	err = labrun.Poll(ctx, patience, "the end of job "+j.ID, func() (_ bool, err error) {
		if e.State, err = j.Field(ctx, "State"); err != nil || IsFinal(e.State) {
			return true, err
		}
		return false, wait.For(ctx, time.Second) // each look costs processes
	})
	if err != nil {
		return e, err
	}
	code, err := j.Field(ctx, "exit_code")
	if err != nil {
		return e, err
	}
	if n, other := strconv.Atoi(code); other == nil { // as from wait(2); newer versions print STATUS:SIGNAL
		e.Status, e.Signal = n>>8, n&0x7f
		return e, nil
	}
	_, err = fmt.Sscanf(code, "%d:%d", &e.Status, &e.Signal)
	return e, err
}

// AwaitState waits until the job has a state.
func (j Job) AwaitState(ctx context.Context, want string) error {
	return labrun.Poll(ctx, budget, "job "+j.ID+" to be "+want, func() (bool, error) {
		state, err := j.Field(ctx, "State")
		return state == want, err
	})
}

// Requeue lets an administrator requeue the job.
func (j Job) Requeue(ctx context.Context) error {
	_, err := j.admin(ctx, "scontrol", "requeue", j.ID)
	return err
}

// Cancel cancels the job, unless it has ended.
func (j Job) Cancel(ctx context.Context) {
	_, _ = j.admin(context.WithoutCancel(ctx), "scancel", j.ID) // it may have ended
}

// Processes returns those of a node that have inherited the job's environment. number is its field JobID.
func (j Job) Processes(node, number string) map[int]string {
	all := j.Site.Processes(node)
	maps.DeleteFunc(all, func(pid int, _ string) bool {
		env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // it may have ended
		return !strings.Contains(string(env), "SLURM_JOB_ID="+number+"\x00")
	})
	return all
}

// Kill ends the job's guests and processes without a warning, like the loss of its nodes, and requeues it. The nodes
// stay up, because other jobs use them. While the processes stand still, tooLate may call it off.
func (j Job) Kill(ctx context.Context, tooLate func() bool) error {
	nodes, nodesErr := j.Nodes(ctx)
	number, err := j.Field(ctx, "JobID")
	if err := errors.Join(nodesErr, err); err != nil {
		return err
	}
	var own []int
	for _, node := range nodes {
		for pid, line := range j.Processes(node, number) {
			if strings.Contains(line, "/slurm_script") { // first, or it would go on to its next command
				own = append([]int{pid}, own...)
			} else if strings.Contains(line, "fermata ") {
				own = append(own, pid)
				_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have ended
			}
		}
	}
	if state, err := j.Field(ctx, "State"); state != "RUNNING" || tooLate() {
		for _, pid := range own {
			_ = syscall.Kill(pid, syscall.SIGCONT) // likewise
		}
		return err
	}
	_, err = j.admin(ctx, "scontrol", "requeuehold", j.ID)
	// Without their anchors, the coordinator stops the guests.
	if err := errors.Join(err, labrun.Kill(own...)); err != nil {
		return err
	}
	if err := j.AwaitState(ctx, "PENDING"); err != nil {
		return err
	}
	_, err = j.admin(ctx, "scontrol", "release", j.ID)
	return err
}
