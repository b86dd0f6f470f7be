package engine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// busyTime is how long a call waits for another operation on its cluster, such as that of an interrupted command.
	busyTime = time.Minute
	// The random parts of the names of a campaign's cluster and of its branches, in characters of 5 bits.
	clusterLetters, branchLetters = 8, 6
)

func randomWord(letters int) string { return strings.ToLower(rand.Text()[:letters]) }

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// NewCluster returns a name for the cluster of a campaign. No other has it, so all clusters that begin with it are the
// campaign's own.
func NewCluster(campaign string) string {
	name := strings.Trim(notInName.ReplaceAllString(strings.ToLower(campaign), "-"), "-")
	name = strings.TrimRight(name[:min(len(name), 12)], "-")
	if name == "" || strings.HasPrefix(name, "job") { // such names are for batch jobs
		name = "campaign"
	}
	return name + "-" + randomWord(clusterLetters)
}

// owns reports whether the campaign with the cluster own has created a cluster.
func owns(own, cluster string) bool {
	branch, derived := strings.CutPrefix(cluster, own+"-")
	return cluster == own || derived && len(branch) == branchLetters && strings.Trim(branch, alphabet) == ""
}

// alphabet is that of randomWord.
const alphabet = "abcdefghijklmnopqrstuvwxyz234567"

// patiently repeats a call while its cluster is busy.
func patiently(ctx context.Context, call func() error) error {
	pace := retryable.Pace{Pause: 20 * time.Millisecond, LongestPause: time.Second, Patience: busyTime}
	err := retryable.Busy.Retry(ctx, pace, call)
	if retryable.Busy.Has(err) && ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// operate awaits an operation patiently.
func operate(ctx context.Context, o remote.Operation) error {
	return patiently(ctx, func() error {
		_, err := o.Await(ctx, nil)
		return err
	})
}

// remove stops and deletes a cluster, if it exists. Its stable checkpoints stay.
func remove(ctx context.Context, op api.OperatorClient, cluster string) error {
	err := operate(ctx, remote.Request(op.StopCluster, &api.StopClusterRequest{Name: cluster}))
	if err == nil {
		err = patiently(ctx, func() error {
			_, err := op.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: cluster, Force: true})
			return err
		})
	}
	if err == nil || fault.ClassOf(err) == fault.NotFound {
		return nil
	}
	return fmt.Errorf("remove cluster %s: %w", cluster, err)
}

// removeAll removes the clusters that the campaign with the cluster own has created, apart from one to spare.
func removeAll(ctx context.Context, op api.OperatorClient, own, spare string) error {
	all, err := op.ListClusters(ctx, &api.ListClustersRequest{})
	for _, c := range all.GetClusters() {
		if owns(own, c.GetName()) && c.GetName() != spare {
			err = errors.Join(err, remove(ctx, op, c.GetName()))
		}
	}
	return err
}

// lane runs one trial after the other. It rewinds the cluster of a checkpoint, or gives each trial a new branch. A
// branch cannot be rewound to a checkpoint of its original, and one of its own would be a later instant.
type lane struct {
	trial.Stage        // its Cluster is empty until the lane has started one
	own         string // the campaign's cluster
	rewinds     bool
	spent       bool // the branch may have a checkpoint, and its name cannot be used again
}

// start brings a cluster into the state of a checkpoint. It does not wait for memory that can arrive later.
func (l *lane) start(ctx context.Context, checkpoint string) (err error) {
	const memory = api.MemoryLoading_MEMORY_LOADING_AUTO
	if l.rewinds {
		l.Cluster, _, _ = strings.Cut(checkpoint, "@")
		req := &api.RestartRequest{Cluster: l.Cluster, From: checkpoint, Rollback: true, Memory: memory}
		return attempt("rewind to "+checkpoint, operate(ctx, remote.Request(l.Operator.Restart, req)))
	}
	switch {
	case l.spent:
		err = remove(ctx, l.Operator, l.Cluster)
	case l.Cluster != "":
		stop := remote.Request(l.Operator.StopCluster, &api.StopClusterRequest{Name: l.Cluster})
		err = attempt("stop "+l.Cluster, operate(ctx, stop))
	}
	if err != nil {
		return err
	}
	fresh := l.spent || l.Cluster == ""
	if fresh {
		l.Cluster, l.spent = l.own+"-"+randomWord(branchLetters), false
	}
	// As after a rewind, the guests draw the same random numbers each time. What is to vary comes from the seed.
	req := &api.BranchRequest{CheckpointId: checkpoint, Name: l.Cluster, SameRandomness: true, Memory: memory}
	err = operate(ctx, remote.Request(l.Operator.Branch, req))
	if !fresh && fault.ClassOf(err) == fault.Exists { // a drain of its node has taken a checkpoint of the last one
		l.spent = true
		return l.start(ctx, checkpoint)
	}
	return attempt("branch "+checkpoint, err)
}

func attempt(what string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", text.Shown(what), err)
}

// run runs a trial from a checkpoint.
func (l *lane) run(ctx context.Context, checkpoint string, o trial.Order) (outcome.Trial, error) {
	return l.runAs(ctx, trial.Run, checkpoint, o)
}

func (l *lane) runAs(ctx context.Context, way trial.Way, checkpoint string, o trial.Order) (outcome.Trial, error) {
	begun := time.Now()
	if err := l.start(ctx, checkpoint); err != nil {
		return outcome.Trial{}, err
	}
	rewind := time.Since(begun)
	t, err := way(ctx, l.Stage, o)
	t.RewindUS, l.spent = uint64(rewind.Microseconds()), o.Keep && t.Verdict == outcome.Fail
	l.spent = l.spent || t.Step != nil && t.Step.Checkpoint != ""
	return t, err
}

func deleteCheckpoint(ctx context.Context, op api.OperatorClient, id string) error {
	return attempt("delete checkpoint "+id, patiently(ctx, func() error {
		_, err := op.DeleteCheckpoint(ctx, &api.DeleteCheckpointRequest{Id: id})
		return err
	}))
}

// leave removes the branch of a lane that is no longer needed.
func (e *Engine) leave(ctx context.Context, l *lane) error {
	if l.rewinds || l.Cluster == "" {
		return nil
	}
	return remove(ctx, e.Operator, l.Cluster)
}

// ownCheckpoints returns the campaign's checkpoints whose labels say what, by their IDs.
func (e *Engine) ownCheckpoints(ctx context.Context, what string) (map[string]bool, error) {
	all, err := e.Operator.ListCheckpoints(ctx, &api.ListCheckpointsRequest{})
	found := map[string]bool{}
	for _, c := range all.GetCheckpoints() {
		if owns(e.Results.State.Cluster, c.GetCluster()) && strings.Contains(c.GetLabel(), ": "+what) &&
			c.GetId() != e.Results.State.Checkpoint {
			found[c.GetId()] = c.GetDamage() == ""
		}
	}
	return found, err
}
