package trials

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/failpoint"
)

// death says where a coordinator is killed during a checkpoint.
type death struct {
	at        failpoint.Point
	successor failpoint.Point // where the next coordinator is killed, if at all
	aborts    bool            // only a round that fails reaches the point
	committed bool            // the checkpoint exists at the point
}

// TestLong_Coordinator_DiesAtEveryStep kills the coordinator at each failpoint of a round, and once before it has
// recovered such a round. The guests must keep running, the checkpoint must be complete or absent, and the next one
// must succeed. Finally, the test kills the whole lab. It takes about 2 minutes.
func TestLong_Coordinator_DiesAtEveryStep(t *testing.T) {
	r := newWaitingRig(t, 2)
	r.withFailpoints()
	r.start()
	r.bring()
	for _, d := range []death{
		{at: failpoint.CoordinatorBeforeStore},
		{at: failpoint.CoordinatorAfterStore},
		{at: failpoint.CoordinatorAfterPrepare},
		{at: failpoint.CoordinatorAfterCut, successor: failpoint.CoordinatorAfterElection},
		{at: failpoint.CoordinatorAfterPersist},
		{at: failpoint.CoordinatorBeforeCommit},
		{at: failpoint.CoordinatorAfterCommit, committed: true},
		{at: failpoint.CoordinatorAfterFinish, committed: true},
		{at: failpoint.CoordinatorBeforeAbort, aborts: true},
		{at: failpoint.CoordinatorAfterAbort, aborts: true},
	} {
		begun, before := time.Now(), r.checkpointIDs()
		err := r.checkpointThrough(d)
		r.ready()
		r.ticking(stepBudget)
		next := r.checkpoint().ID
		after := r.checkpointIDs()
		// The command repeats its request, so a lost round may still lead to one checkpoint.
		made := len(after) - len(before) - 1
		if made < 0 || made > 1 || !slices.Equal(after[:len(before)], before) || after[len(after)-1] != next {
			t.Fatalf("%s: checkpoints %v; want %v, at most one more, and %s", d.at, after, before, next)
		}
		if made == 0 && (d.committed || err == nil) {
			t.Errorf("%s: the checkpoint is missing; the command's error: %v", d.at, err)
		}
		t.Logf("%s: %d checkpoints, error %v, %s", d.at, made, err, time.Since(begun))
	}
	r.must(nil, "repo", "check", "--read-data")

	begun := time.Now()
	r.replaceLab(2)
	r.must(nil, "restart", r.cluster)
	t.Logf("the cluster ran again %s after the lab was killed", time.Since(begun))
	r.ticking(stepBudget)

	// etcd still has the lease of n2, which does not return this time.
	r.replaceLab(1)
	if alive := r.aliveNodes(); !slices.Equal(alive, []string{"n1"}) {
		t.Errorf("nodes %v are shown alive, want only n1", alive)
	}
}

// checkpointThrough takes a checkpoint during which the coordinator dies, and returns the error
// of the command.
func (r *rig) checkpointThrough(d death) error {
	r.Helper()
	pid, err := r.CoordinatorPID()
	if err != nil {
		r.Fatal(err)
	}
	r.armProcess(strconv.Itoa(pid), string(d.at)+"=kill")
	want := r.coordinatorsKilled() + 1
	if d.successor != failpoint.None {
		want++
		if err := os.WriteFile(filepath.Join(r.Dir, "coordinator", failpoint.FileName), []byte(d.successor+"=kill"), 0o600); err != nil {
			r.Fatal(err)
		}
	}
	if d.aborts {
		r.arm("n2", string(failpoint.AgentBeforePersist)+"=error@1")
	}
	commandErr := r.Command(r.Context(), io.Discard, nil, "checkpoint", r.cluster)
	err = labrun.Poll(r.Context(), stepBudget, "the coordinator to die at "+string(d.at), func() (bool, error) {
		return r.coordinatorsKilled() == want, nil
	})
	if err != nil {
		r.Fatal(err)
	}
	return commandErr
}

// coordinatorsKilled returns how often the lab has found its coordinator killed.
func (r *rig) coordinatorsKilled() int {
	r.Helper()
	log, err := os.ReadFile(filepath.Join(r.Dir, "lab.log"))
	if err != nil {
		r.Fatal(err)
	}
	return bytes.Count(log, []byte("was killed, starting it again: daemon=coordinator"))
}

// replaceLab kills the lab and its guests, and starts a lab with this many nodes in its directory.
func (r *rig) replaceLab(nodes int) {
	r.Helper()
	if _, err := r.KillAll(r.Context(), r.cluster); err != nil {
		r.Fatal(err)
	}
	r.Nodes = nodes
	r.start()
}

// aliveNodes returns the names of the nodes that are shown alive.
func (r *rig) aliveNodes() (names []string) {
	r.Helper()
	var list struct {
		Nodes []struct {
			Name  string `json:"name"`
			Alive bool   `json:"alive"`
		} `json:"nodes"`
	}
	r.must(&list, "node", "list", "-o", "json")
	for _, n := range list.Nodes {
		if n.Alive {
			names = append(names, n.Name)
		}
	}
	return names
}
