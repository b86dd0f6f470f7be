// Package slurm has what Fermata knows about Slurm: the environment of jobs and hooks, its commands, and what a
// site must configure.
package slurm

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Job is a job as its environment, or that of a hook, describes it.
type Job struct {
	ID       string // unique, also for a task of an array and a component of a heterogeneous job; survives requeues
	Task     string // index in its array; empty: none
	Nodes    int
	Restarts int
	Origin   string // name of the Slurm cluster, as a key; empty if that is unknown, or if the job is federated

	ref    string   // for Slurm's commands, to which the ID of an array's last task means the whole array
	step   []string // options that make srun use this job
	suffix string   // of the variables of a component
	getenv func(string) string
}

// firstFederatedID follows the IDs of a single cluster. In a federation, the upper six bits name the cluster that got
// the job, and a requeue may move it to another (federation.html in the documentation of Slurm).
const firstFederatedID = 1 << 26

// JobOf returns the job of an environment.
func JobOf(getenv func(string) string) (Job, error) {
	j := Job{ID: getenv("SLURM_JOB_ID"), ref: getenv("SLURM_JOB_ID"), getenv: getenv}
	number, err := strconv.ParseUint(j.ID, 10, 64)
	if err != nil {
		return j, fault.New(fault.Invalid, "this is not a Slurm job: SLURM_JOB_ID is %q", j.ID)
	}
	if array, task := getenv("SLURM_ARRAY_JOB_ID"), getenv("SLURM_ARRAY_TASK_ID"); array != "" && task != "" {
		// A job that a task has submitted inherits these variables. And for ARRAY_TASK, squeue makes slurmctld
		// send the whole array. So that form is used only where the ID is ambiguous.
		if j.Task = task; array == j.ID {
			j.ref = array + "_" + task
		}
	}
	if number < firstFederatedID {
		j.Origin = api.JobKey(strings.TrimSpace(getenv("SLURM_CLUSTER_NAME")))
	}
	j.step = []string{"--jobid=" + j.ID}
	j.Nodes, _ = strconv.Atoi(getenv("SLURM_JOB_NUM_NODES"))    // hooks have none
	j.Restarts, _ = strconv.Atoi(getenv("SLURM_RESTART_COUNT")) // the first attempt has none
	return j, nil
}

// Component returns a component of a heterogeneous job.
func (j Job) Component(group int) (Job, error) {
	suffix := "_HET_GROUP_" + strconv.Itoa(group)
	if j.ID = j.getenv("SLURM_JOB_ID" + suffix); j.ID == "" {
		return j, fault.New(fault.Invalid, "the job has no component %d", group)
	}
	j.Nodes, _ = strconv.Atoi(j.getenv("SLURM_JOB_NUM_NODES" + suffix)) // Slurm sets both
	j.ref, j.suffix = j.getenv("SLURM_JOB_ID_HET_GROUP_0"), suffix
	j.step = []string{"--jobid=" + j.ref, "--het-group=" + strconv.Itoa(group)}
	return j, nil
}

// EnsurePath gives this process a PATH if it has none, like a hook, or a job that was submitted with --export=NONE.
func EnsurePath() {
	if os.Getenv("PATH") == "" {
		_ = os.Setenv("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin") // the name is valid
	}
}

// run runs a command of Slurm, and returns its output.
func run(ctx context.Context, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	own := func(v string) bool { return strings.HasPrefix(v, "SQUEUE_") } // a user's filters could hide the job
	cmd.Env = append(slices.DeleteFunc(os.Environ(), own), "SLURM_TIME_FORMAT=%s")
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, args[0], err, strings.TrimSpace(complaints.String()))
	}
	return strings.TrimSpace(string(out)), nil
}

// field returns what squeue(1) prints about the job for a format.
func (j Job) field(ctx context.Context, format string) (string, error) {
	return j.row(ctx, "--format", format)
}

// number returns a field that only --Format has, if it is a number. It is not known, and that is no error, if squeue
// complains of the option, as it does behind a site's wrapper that adds --format.
func (j Job) number(ctx context.Context, name string) (n int64, known bool, err error) {
	const option = "--Format"
	row, err := j.row(ctx, option, name)
	if err != nil && !strings.Contains(err.Error(), option) {
		return 0, false, err
	}
	n, malformed := strconv.ParseInt(strings.TrimSpace(row), 10, 64)
	return n, malformed == nil, nil
}

// row returns the line of the job in squeue(1). Of several components, it takes the first.
func (j Job) row(ctx context.Context, option, format string) (string, error) {
	out, err := run(ctx, "squeue", "--noheader", "--jobs", j.ref, option, format)
	first, _, _ := strings.Cut(out, "\n")
	return first, err
}

// End returns when the job's time is over, or the zero time if it has no limit or is being terminated. The environment
// of Slurm 23.02 and later says so, too, but is out of date after a suspension or a change of the limit.
func (j Job) End(ctx context.Context) (time.Time, error) {
	line, err := j.field(ctx, "%T %e")
	state, end, _ := strings.Cut(line, " ")
	if err == nil && state != "RUNNING" {
		return time.Time{}, nil
	}
	if err != nil {
		if end = j.getenv("SLURM_JOB_END_TIME"); end == "" {
			return time.Time{}, err
		}
	}
	if seconds, err := strconv.ParseInt(end, 10, 64); err == nil {
		return time.Unix(seconds, 0), nil
	}
	return time.Time{}, nil // NONE, N/A or Unknown
}

// commentPrefix begins the word of a job's comment that has options, such as fermata:interval=10m,key=sim.
const commentPrefix = "fermata:"

// CommentOptions returns the options in the job's comment.
func (j Job) CommentOptions(ctx context.Context) (map[string]string, error) {
	comment, err := j.field(ctx, "%k")
	return parseComment(comment), err
}

func parseComment(comment string) map[string]string {
	options := map[string]string{}
	for word := range strings.FieldsSeq(comment) {
		if list, ours := strings.CutPrefix(word, commentPrefix); ours {
			for option := range strings.SplitSeq(list, ",") {
				if name, value, _ := strings.Cut(option, "="); name != "" {
					options[name] = value
				}
			}
		}
	}
	return options
}

// Announced reports whether a hook can tell that the job uses Fermata, by its comment or by the SPANK plugin.
func (j Job) Announced() bool {
	return j.getenv("SPANK_FERMATA") != "" || strings.Contains(j.getenv("SLURM_JOB_COMMENT"), commentPrefix)
}

// Launcher returns the command that starts one process on each node of the job, with all of the job's resources there.
func (j Job) Launcher() []string {
	n := strconv.Itoa(max(j.Nodes, 1))
	return slices.Concat([]string{"srun"}, j.step, []string{
		"--job-name=fermata", "--nodes=" + n, "--ntasks=" + n, "--ntasks-per-node=1", "--overlap", "--whole", "--cpu-bind=none",
		"--mpi=none", "--kill-on-bad-exit=0", "--wait=0", "--quiet", "--input=all",
	})
}

// Requeue requeues the job, unless it is ending already. Without the word Incomplete, a job that was just cancelled
// would come back.
func (j Job) Requeue(ctx context.Context) error {
	_, err := run(ctx, "scontrol", "requeue", "Incomplete", j.ref)
	return err
}

// AwaitLeft waits until a job that is ending has left its nodes.
func (j Job) AwaitLeft(ctx context.Context) error {
	return wait.Backoff(ctx, 100*time.Millisecond, 2*time.Second, func() (bool, error) {
		state, err := j.field(ctx, "%T")
		return state != "COMPLETING", err
	})
}

// AwaitPlan waits until the backfill scheduler has chosen nodes for a job that was requeued, and returns them. It
// returns none if the job does not wait for nodes.
func (j Job) AwaitPlan(ctx context.Context) (nodes []string, err error) {
	err = wait.Backoff(ctx, time.Second, time.Minute, func() (bool, error) {
		line, err := j.field(ctx, "%T %Y")
		state, planned, _ := strings.Cut(line, " ")
		if err != nil || state != "PENDING" || cmp.Or(planned, "(null)") == "(null)" {
			return state != "PENDING", err
		}
		names, err := run(ctx, "scontrol", "show", "hostnames", planned)
		nodes = strings.Fields(names)
		return true, err
	})
	return nodes, err
}

// Drain drains a node. Slurm keeps this reason when the hook then fails, instead of its own "Prolog error".
func Drain(ctx context.Context, node, reason string) error {
	_, err := run(ctx, "scontrol", "update", "NodeName="+node, "State=DRAIN", "Reason="+strings.ReplaceAll(reason, `"`, "'"))
	return err
}
