package trials

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/client"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// These parts of TestLong_Tier_KeepsWork are about transient checkpoints that cannot be drained or fetched.

func (r *rig) replaceDrain() {
	r.direct()
	r.transient()
	defer r.blockTiers("n1", r.tierStatus().GetPartners()["n1"])()
	begun := time.Now()
	r.must(nil, "cluster", "policy", "set", r.cluster, "--every", "1s")
	r.awaitEvent(history.Checkpoint+history.Done, begun)
	r.must(nil, "cluster", "policy", "set", r.cluster, "--every", "never")
	r.until("the end of the drain", func() bool { return r.tierStatus().GetDrainingId() == "" })
}

func (r *rig) drainForRecovery() {
	r.direct()
	id, begun := r.transient(), time.Now()
	for _, node := range []string{"n2", "n3"} {
		r.must(nil, "node", "cordon", node, "--reason", "no spare node")
		defer r.must(nil, "node", "uncordon", node)
	}
	defer r.blockTiers("n1")()
	r.must(nil, "cluster", "policy", "set", r.cluster, "--recovery", "auto", "--back-off", "200ms")
	r.check(syscall.Kill(r.awaitCalm()[0].PID, syscall.SIGKILL))
	if from := r.awaitEvent(history.Recovery+history.Done, begun).Operation.CheckpointID; from != id {
		r.Errorf("recovered from %s, want %s", from, id)
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--recovery", "never")
}

func (r *rig) rollBackForgotten() {
	stable := r.direct()
	r.withoutCoordinator("cp -a etcd snapshot")
	id := r.transient()
	r.withoutCoordinator("rm -r etcd; mv snapshot etcd")
	r.must(nil, "rollback", r.cluster, "--from", stable)
	r.wantDropped(id, "etcd")
}

// spoiltTransient takes a transient checkpoint, and damages all copies of the packs that it has added.
func (r *rig) spoiltTransient() string {
	packs := func() (all []string) {
		for _, node := range []string{"n1", "n2", "n3"} {
			paths, err := filepath.Glob(filepath.Join(r.TierDir(node), "*pack"))
			r.check(err)
			all = append(all, paths...)
		}
		return all
	}
	before := packs()
	id := r.transient()
	for _, path := range packs() {
		if !slices.Contains(before, path) {
			r.check(os.Truncate(path, 1))
		}
	}
	return id
}

func (r *rig) drainDropped() {
	r.must(nil, "checkpoint", r.cluster, "--label", "old")
	r.refused(fault.Corrupt, []string{r.spoiltTransient()}, "checkpoints", "drain", r.cluster)
	r.refused(fault.NotFound, nil, "checkpoints", "drain", r.cluster)
}

// startWithout starts the cluster, which must warn that it gives up a checkpoint.
func (r *rig) startWithout(id string) {
	var said strings.Builder
	err := r.Command(r.Context(), &said, nil, "cluster", "start", r.cluster, "--on", "g1=nowhere")
	if err == nil || strings.Contains(said.String(), "gives up") || strings.Contains(said.String(), id+", use") {
		r.Errorf("a start that must fail and keep %s: %v, %q", id, err, said.String())
	}
	r.check(r.Command(r.Context(), &said, nil, "cluster", "start", r.cluster, "--on", "g1=n1"))
	if !regexp.MustCompile("warning: the start gives up .*" + id).MatchString(said.String()) {
		r.Errorf("no warning about %s in %q", id, said.String())
	}
}

func (r *rig) startAfterDamage() {
	r.direct()
	older, newest := r.transient(), r.spoiltTransient()
	r.arm("n1", string(failpoint.AgentBeforeDrainPart)+"=error")
	r.must(nil, "cluster", "stop", r.cluster)
	r.until("a drain to fail", func() bool { return r.tierStatus().GetDrainProblem() != "" })
	r.arm("n1", "")
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
	r.wantDropped(newest, "damaged")
	r.must(nil, "checkpoints", "verify", older)
}

func (r *rig) goClient() *client.Client {
	c, err := client.Dial(r.Context(), client.Lab(r.Dir))
	r.check(err)
	r.Cleanup(func() { r.check(c.Close()) })
	return c
}

func (r *rig) deleteDuringDrain() {
	r.direct()
	id, held := r.transient(), filepath.Join(r.Dir, "stalled")
	r.arm("n1", string(failpoint.AgentBeforeDrainPart)+"=hold("+held+")")
	r.must(nil, "cluster", "stop", r.cluster)
	c := r.goClient()
	start := func(ctx context.Context, cluster string) error {
		_, err := c.Start(ctx, cluster)
		return err
	}
	for _, command := range []func(context.Context, string) error{c.Delete, start} {
		r.until("a refusal that names the drain", func() bool { // on a busy machine, the deadline may come first
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			err := command(ctx, r.cluster)
			return err != nil && strings.Contains(err.Error(), id+": its drain needs more time")
		})
	}
	r.arm("n1", "")
	r.check(os.RemoveAll(held))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
}
