package trials

import (
	"cmp"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
)

const (
	nobody = 65534
	jobKey = "tiers"
	paused = 75 // exit status of a job that another one continues
)

// onBothNodes is the launcher of a batch system. Its fifth argument is the directory of n1's jobs.
const onBothNodes = `trap 'kill $anchors' TERM
for node in n1 n2; do
	"$1" "$2" "$3" "$4" "${5%/n1/jobs}/$node/jobs" "$6" "$7" &
	anchors="$anchors $!"
done
wait; wait`

// batchJob is "fermata job run" on n1 and n2.
type batchJob struct {
	*exec.Cmd
	// end waits for the job's exit status, and runs its epilogs.
	end func() int
}

// submit runs a job as an ordinary user, until it has taken a transient checkpoint. stdout may be nil.
func (r *rig) submit(id, spec string, stdout *os.File) batchJob {
	r.Helper()
	hook := func(args ...string) {
		for _, node := range []string{"n1", "n2"} {
			args := append(args, "--job", id, "--config", filepath.Join(r.Dir, "nodes", node, "agent.yaml"))
			if out, err := exec.Command(r.Fermata, args...).CombinedOutput(); err != nil {
				r.Errorf("fermata %v: %v: %s", args, err, out)
			}
		}
	}
	user := strconv.Itoa(nobody)
	hook("job", "begin", "--user", user)
	cmd := exec.CommandContext(r.Context(), "nsenter", "-t", r.agentPID("n1"), "-n", "-S", user, "-G", user,
		"../fermata", "job", "run", spec, "--job", id, "--key", jobKey, "--nodes", "2", "--launcher", "sh ../launcher")
	cmd.Dir = filepath.Join(r.Dir, "home") // for its notes, without which it fails if a console's stream has broken
	r.check(errors.Join(os.MkdirAll(cmd.Dir, 0o700), os.Chown(cmd.Dir, nobody, nobody)))
	cmd.Env = append(os.Environ(), "FERMATA_JOBS_DIR="+filepath.Join(r.Dir, "nodes", "n1", "jobs"))
	output, err := os.Create(filepath.Join(r.Dir, "job.out"))
	r.check(err)
	cmd.Stdout, cmd.Stderr = cmp.Or(stdout, output), output
	r.check(cmd.Start())
	r.check(output.Close())
	job := batchJob{cmd, sync.OnceValue(func() int {
		r.Logf("job %s has ended with %v:\n%s", id, cmd.Wait(), labrun.Tail(output.Name()))
		hook("job", "end")
		return cmd.ProcessState.ExitCode()
	})}
	r.Cleanup(func() { job.end() })
	r.until("a transient checkpoint", func() bool {
		c, _ := r.Cluster(r.Context(), r.cluster) // it does not exist at first
		return c.GetTier().GetUndrainedBytes() > 0
	})
	return job
}

func (r *rig) awaitEmptyTiers() {
	r.Helper()
	r.until("empty tiers", func() bool { return len(r.tierContents("n1"))+len(r.tierContents("n2")) == 0 })
}

func (r *rig) epochOf(checkpointID string) uint64 {
	r.Helper()
	epoch, err := strconv.ParseUint(strings.TrimPrefix(checkpointID, r.cluster+"@"), 10, 64)
	r.check(err)
	return epoch
}

// TestTier_JobsLeaveNothing ends a job in each way. Its work must be in the repository, unless it is done.
func TestTier_JobsLeaveNothing(t *testing.T) {
	r := newTierRig(t, 2, smallTierMiB)
	r.cluster = store.JobCluster(nobody, jobKey)
	r.start()
	for _, dir := range []string{".", "nodes", "nodes/n1", "nodes/n2"} {
		r.check(os.Chmod(filepath.Join(r.Dir, dir), 0o755))
	}
	r.check(run(r.Context(), "install", r.Fermata, filepath.Join(r.Dir, "fermata")))
	r.writeForAll("launcher", []byte(onBothNodes))
	spec := r.haltedSpec("[{name: g1}, {name: g2}]", "checkpoint: {every: never, transient: 300ms}")

	var drained string
	r.part("killed", func(r *rig) {
		job := r.submit("1", spec, nil)
		begun, newest := time.Now(), r.tierStatus().GetNewestId()
		r.check(job.Process.Kill())
		job.end()
		_, err := labrun.Ask(r.Context(), r.Lab, api.OperatorClient.EndJob, // as the controller's epilog does
			&api.EndJobRequest{Job: &api.Job{Uid: nobody, Id: "1", Attempt: uint64(time.Now().UnixMilli())}})
		r.check(err)
		r.awaitEmptyTiers()
		drained = r.awaitEvent(history.DrainCheckpoint+history.Done, begun).Operation.CheckpointID
		if r.epochOf(drained) < r.epochOf(newest) {
			r.Errorf("%s was drained, but the job had reached %s", drained, newest)
		}
	})
	r.part("time is up", func(r *rig) {
		begun := time.Now()
		job := r.submit("2", spec, nil)
		if from := r.awaitEvent(history.Restart+history.Done, begun).Operation.CheckpointID; from != drained {
			r.Errorf("the job continues from %s, want %s", from, drained)
		}
		newest := r.epochOf(r.tierStatus().GetNewestId())
		r.check(job.Process.Signal(syscall.SIGUSR1))
		if status := job.end(); status != paused {
			r.Errorf("exit status %d, want %d", status, paused)
		}
		r.awaitEmptyTiers()
		if all := r.checkpointIDs(); !slices.ContainsFunc(all, func(id string) bool { return r.epochOf(id) > newest }) {
			r.Errorf("checkpoints %v, want one after epoch %d", all, newest)
		}
	})
	r.part("time is up behind a full pipe", func(r *rig) {
		pipe, stdout, err := os.Pipe()
		r.check(err)
		defer pipe.Close()
		job := r.submit("3", spec, stdout)
		r.check(stdout.Close())
		const flood = `seq -f 'line %0100.0f' 50000 | tee -a "$0"/nodes/*/state/guests/*/console.log >/dev/null`
		r.check(run(r.Context(), "sh", "-c", flood, r.Dir))
		r.check(job.Process.Signal(syscall.SIGUSR1))
		r.until("the consoles to be removed", func() bool {
			left, err := filepath.Glob(r.Dir + "/nodes/*/state/guests/*/console.log")
			return err == nil && len(left) == 0
		})
		text, err := io.ReadAll(pipe)
		r.check(err)
		if status, lines := job.end(), strings.Count(string(text), ": line "); status != paused || lines != 100_000 {
			r.Errorf("exit status %d and %d lines, want %d and all 100,000", status, lines, paused)
		}
	})
	r.part("time is up while the coordinator is replaced", func(r *rig) {
		job := r.submit("4", spec, nil)
		pid, err := r.CoordinatorPID()
		r.check(err)
		heal, err := r.Lose(pid)
		r.check(errors.Join(err, job.Process.Signal(syscall.SIGUSR1), heal()))
		if status := job.end(); status != paused { // even if its consoles have lost their streams
			r.Errorf("exit status %d, want %d", status, paused)
		}
	})
	r.part("finished", func(r *rig) {
		job := r.submit("5", spec, nil)
		r.check(run(r.Context(), "sh", "-c", `echo fermata-exit 0 | tee -a "$0"/nodes/*/state/guests/*/console.log`, r.Dir))
		if status := job.end(); status != 0 {
			r.Errorf("exit status %d, want 0", status)
		}
		r.awaitEmptyTiers()
		r.until("the checkpoints to be deleted", func() bool {
			all, err := r.Checkpoints(r.Context(), "")
			return err == nil && len(all) == 0
		})
	})
	r.until("the anchors to end", func() bool {
		all, err := labrun.Using(r.Dir)
		isAnchor := func(p labrun.Process) bool { return strings.Contains(p.Command, " job anchor ") }
		return err == nil && !slices.ContainsFunc(all, isAnchor)
	})
}
