package bench

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/teardown"
	"fermata/coordinator/spec"
	"fermata/internal/benchguest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	// clusterName is the same for all runs, so that their tombstones share a directory.
	clusterName = "fermata-bench"
	// mark is the command line of a benchmark's guests, and the label of its checkpoints. A name proves nothing.
	mark = "made by fermata bench"
)

func guestName(i int) string { return fmt.Sprintf("g%d", i+1) }

// guestMAC is the address of a guest's card. Its first two bytes are 02 and 00.
func guestMAC(i int) [6]byte { return [6]byte{2, 0, 0, 0, byte(i >> 8), byte(i)} }

// spec returns the specification of the cluster, whose network has these keys.
func (p *plan) spec(network string) []byte {
	b := fmt.Appendf(nil, "name: %s\nnetworks: [{name: lan, %s}]\nguests:\n", clusterName, network)
	for i, n := range p.nodes {
		mac := guestMAC(i)
		b = fmt.Appendf(b, "- {name: %s, node: %q, accel: %s, memory: %dMiB, kernel: %s, cmdline: %s,\n"+
			"   nics: [{network: lan, mac: %q}]}\n", guestName(i), n.GetName(), accelOf(n), memoryOn(n, p.bytes())>>20,
			benchguest.Path, mark, strings.ReplaceAll(fmt.Sprintf("% x", mac), " ", ":"))
	}
	return b
}

func isOurs(c *api.Cluster) bool {
	s, _, err := spec.Sent(c.GetSpecYaml())
	return err == nil && !slices.ContainsFunc(s.Guests, func(g spec.Guest) bool {
		return g.Kernel != benchguest.Path || g.Cmdline != mark
	})
}

// find returns the cluster that has the benchmark's name, or nil, and the checkpoints under that name.
func find(ctx context.Context, op api.OperatorClient) (*api.Cluster, []*api.Checkpoint, error) {
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: clusterName})
	if err != nil && fault.ClassOf(err) != fault.NotFound {
		return nil, nil, err
	}
	list, err := op.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: clusterName})
	if err != nil && fault.ClassOf(err) != fault.NotFound {
		return nil, nil, err
	}
	return c, list.GetCheckpoints(), nil
}

// Cleaned is the output of --clean.
type Cleaned struct {
	Removed []string `json:"removed"` // the name of the cluster, and the IDs of checkpoints
}

// WriteTable implements render.Document.
func (c Cleaned) WriteTable(w io.Writer) error {
	line := "nothing to remove"
	if len(c.Removed) > 0 {
		line = "removed " + strings.Join(c.Removed, ", ")
	}
	_, err := fmt.Fprintln(w, line)
	return err
}

// remove removes the cluster and the checkpoints that have the mark. The caller must have the turn.
func remove(ctx context.Context, op api.OperatorClient) (Cleaned, error) {
	ctx, cancel := context.WithTimeout(ctx, cleanBudget)
	defer cancel()
	done := Cleaned{Removed: []string{}}
	err := whileBusy(ctx, func() error {
		c, _, err := find(ctx, op)
		if err != nil || c == nil || !isOurs(c) {
			return err
		}
		if err = takeDown(ctx, op, c); err == nil {
			done.Removed = append(done.Removed, clusterName)
		}
		return err
	})
	if err != nil {
		return done, err
	}
	_, checkpoints, err := find(ctx, op) // again, because a round may have ended meanwhile
	for _, c := range checkpoints {
		if c.GetLabel() != mark {
			continue
		}
		if err := deleteCheckpoint(ctx, op, c.GetId()); err != nil {
			return done, err
		}
		done.Removed = append(done.Removed, c.GetId())
	}
	return done, err
}

// takeDown also deletes the checkpoints that others have taken of the cluster, as the drain of a node does. Only the
// cluster's record shows that they are ours.
func takeDown(ctx context.Context, op api.OperatorClient, c *api.Cluster) error {
	p, err := teardown.New(ctx, op, teardown.Request{Cluster: clusterName})
	if err != nil {
		return err
	}
	_, err = p.Execute(ctx, teardown.Steps{
		Stop: func(ctx context.Context) error { return stop(ctx, op) },
		Delete: func(ctx context.Context, _ bool) ([]string, error) {
			_, checkpoints, err := find(ctx, op)
			for _, taken := range checkpoints {
				if err == nil && taken.GetLabel() != mark && taken.GetCreatedUnixNs() >= c.GetCreatedUnixNs() {
					err = deleteCheckpoint(ctx, op, taken.GetId())
				}
			}
			if err == nil {
				_, err = op.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: clusterName})
			}
			return nil, err
		},
	})
	if fault.ClassOf(err) == fault.Unavailable {
		return fault.WithHint(err, "if a node is gone, run fermata down "+clusterName+" --force --delete-checkpoints")
	}
	return err
}

func stop(ctx context.Context, op api.OperatorClient) error {
	_, err := remote.Request(op.StopCluster, &api.StopClusterRequest{Name: clusterName}).Await(ctx, nil)
	return err
}

// deleteCheckpoint outlasts an interrupt, which would end its sweep.
func deleteCheckpoint(ctx context.Context, op api.OperatorClient, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanBudget)
	defer cancel()
	err := whileBusy(ctx, func() error {
		_, err := op.DeleteCheckpoint(ctx, &api.DeleteCheckpointRequest{Id: id})
		return err
	})
	if err != nil && fault.ClassOf(err) != fault.NotFound {
		return fmt.Errorf("delete %s: %w", id, err)
	}
	return nil
}

// whileBusy repeats a call while other work is in its way, such as an operation that an interrupt has left running.
func whileBusy(ctx context.Context, call func() error) error {
	return retryable.Conflict.Retry(ctx, retryable.Pace{Pause: retryPause, LongestPause: 2 * time.Second}, call)
}
