package trials

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// TestLong_Tier_KeepsWork has one halted guest on n1. Only evidence or an order may end its transient checkpoints. It
// takes about 1 minute.
func TestLong_Tier_KeepsWork(t *testing.T) {
	r := newTierRig(t, 3, smallTierMiB, "--lease", fenceLease.String())
	r.withFailpoints()
	r.app.Count = 1
	r.start()
	r.must(nil, "node", "cordon", "n3", "--reason", "no partner")
	r.must(nil, "cluster", "create", "-f", r.haltedSpec("[{name: g1}]", ""))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
	r.part("dry run", (*rig).rehearseBesideRounds)
	r.part("unusable tier", (*rig).avoidUnusableTier)
	r.part("holders cannot read", (*rig).awaitHolders)
	r.part("drain without parts", (*rig).replaceDrain)
	r.part("recovery cannot fetch", (*rig).drainForRecovery)
	r.part("copy lost after its fetch", (*rig).fetchAgain)
	r.part("prune", (*rig).pruneAfterDrain)
	r.part("marks", (*rig).markBeforeDirectRound)
	r.part("damaged base", (*rig).damageBase)
	r.part("label", (*rig).keepLabelled)
	r.part("reports", (*rig).tellTheTruth)
	r.part("left behind", (*rig).leaveBehind)
	r.part("etcd restored", (*rig).restoreEtcd)
	r.part("rollback after etcd", (*rig).rollBackForgotten)
	r.part("drain after a drop", (*rig).drainDropped)
	r.part("start after damage", (*rig).startAfterDamage)
	r.part("delete waits", (*rig).deleteDuringDrain)
	r.part("start", (*rig).startAfterFailedDrain)
	r.part("delete", (*rig).deleteUndrained)
	r.part("base image", (*rig).drainReferencesOnPartner)
}

// eventTexts returns the texts of all events of a kind.
func (r *rig) eventTexts(kind string) (texts []string) {
	r.Helper()
	all, err := r.Events(r.Context(), kind, time.Time{})
	r.check(err)
	for _, e := range all {
		texts = append(texts, e.Text)
	}
	return texts
}

// blockTiers puts a file in the place of the tiers of some nodes.
func (r *rig) blockTiers(nodes ...string) (restore func()) {
	for _, node := range nodes {
		r.check(os.Rename(r.TierDir(node), r.TierDir(node)+".aside"))
		r.check(os.WriteFile(r.TierDir(node), nil, 0o600))
	}
	return func() {
		for _, node := range nodes {
			r.check(os.Remove(r.TierDir(node)))
			r.check(syscall.Rename(r.TierDir(node)+".aside", r.TierDir(node))) // the agent may have made an empty one
		}
		since := time.Now().UnixNano()
		r.until("the nodes to register their tiers as usable", func() bool {
			all, err := labrun.Ask(r.Context(), r.Lab, api.OperatorClient.ListNodes, &api.ListNodesRequest{})
			return err == nil && !slices.ContainsFunc(all.GetNodes(), func(n *api.NodeInfo) bool {
				return slices.Contains(nodes, n.GetName()) && (!n.GetTier().Usable() || n.GetLastSeenUnixNs() < since)
			})
		})
	}
}

func (r *rig) rehearseBesideRounds() {
	r.direct()
	id := r.transient()
	r.must(nil, "node", "uncordon", "n3")
	if r.rollBackTo(id, "--dry-run", "--on", "g1=n3"); len(r.packsIn("n3")) > 0 {
		r.Error("the dry run has copied packs")
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "50ms")
	for range 5 {
		r.must(nil, "rollback", r.cluster, "--dry-run")
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "never")
	if found := r.eventTexts(history.Damage); len(found) > 0 {
		r.Errorf("dry runs have found damage: %q", found)
	}
}

func (r *rig) avoidUnusableTier() {
	r.direct()
	id := r.transient()
	defer r.blockTiers("n1")()
	r.refused(fault.NoSpace, []string{id, "n1", "--from"}, "rollback", r.cluster, "--on", "g1=n1")
	r.refused(fault.NoSpace, []string{id, "checkpoints drain"}, "rollback", r.cluster, "--on", "g1=n1", "--dry-run")
	if r.rollBackTo(id); r.awaitCalm()[0].Node == "n1" {
		r.Error("the guest is on the node that cannot read its parts")
	}
}

func (r *rig) awaitHolders() {
	r.direct()
	id := r.transient()
	for member, partner := range r.tierStatus().GetPartners() {
		restore := r.blockTiers(member, partner)
		r.refused(fault.Unavailable, []string{id, "may have a copy"}, "rollback", r.cluster)
		r.refused(fault.Unavailable, []string{id, "may have a copy"}, "checkpoints", "drain", r.cluster)
		restore()
	}
	r.rollBackTo(id, "--on", "g1=n1")
}

func (r *rig) fetchAgain() {
	r.direct()
	id, begun := r.transient(), time.Now()
	release, result := r.holdAt(failpoint.CoordinatorAfterCheck, "n1", "rollback", "--eager", "--on", "g1=n1")
	r.check(os.RemoveAll(r.TierDir("n1")))
	release()
	_, err := result()
	r.check(err)
	if from := r.awaitEvent(history.Restart+history.Done, begun).Operation.CheckpointID; from != id {
		r.Errorf("restarted from %s, but the partner has %s", from, id)
	}
}

func (r *rig) pruneAfterDrain() {
	base := r.direct()
	r.transient()
	release, result := r.holdAt(failpoint.CoordinatorBeforeDrain, "n1", "checkpoints", "drain")
	newest := r.transient()
	release()
	_, err := result()
	r.check(err)
	r.must(nil, "repo", "prune", "--keep-last", "1")
	if !slices.Contains(r.checkpointIDs(), base) {
		r.Errorf("the prune has deleted %s, on which %s builds", base, newest)
	}
	r.rollBackTo(newest)
	last := r.direct()
	r.must(nil, "repo", "prune", "--keep-last", "1")
	if left := r.checkpointIDs(); !slices.Equal(left, []string{last}) {
		r.Errorf("checkpoints %v, want only %s", left, last)
	}
}

// markBeforeDirectRound takes the marks from a drain, as if it had failed before them. They must be back before a
// direct checkpoint is committed, because a prune may follow at once.
func (r *rig) markBeforeDirectRound() {
	marks := func() []string {
		paths, err := filepath.Glob(filepath.Join(r.Dir, "repository", "*", r.cluster, "*.base"))
		r.check(err)
		return paths
	}
	r.direct()
	r.transient()
	release, result := r.holdAt(failpoint.CoordinatorBeforeDrain, "n1", "checkpoints", "drain")
	for _, path := range marks() {
		r.check(os.Remove(path))
	}
	held, taken := filepath.Join(r.Dir, "persists"), make(chan error, 1)
	r.arm("n1", string(failpoint.AgentBeforePersist)+"=hold("+held+")@1")
	go func() {
		_, err := r.take("checkpoint")
		taken <- err
	}()
	r.until("the direct round", func() bool { _, absent := os.Stat(held); return absent == nil })
	if len(marks()) == 0 {
		r.Error("no base is marked")
	}
	r.check(os.Remove(held))
	r.check(<-taken)
	release()
	_, err := result()
	r.check(err)
}

// spoil damages all packs in the repository, and has that recorded for a checkpoint.
func (r *rig) spoil(id string) {
	packs, err := filepath.Glob(filepath.Join(r.Dir, "repository", "packs", "*", "*.pack"))
	r.check(err)
	for _, path := range packs {
		r.check(os.Truncate(path, 100))
	}
	r.refused(fault.Corrupt, nil, "checkpoints", "verify", id)
}

func (r *rig) damageBase() {
	r.spoil(r.direct())
	base := r.taken(api.LevelName(""), "checkpoint", "--transient")
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "200ms")
	r.until("a transient checkpoint", func() bool { return r.tierStatus().GetNewestId() != "" })
	begun := time.Now()
	r.spoil(base)
	r.awaitEvent(history.Unprotected, begun)
	r.awaitEvent(history.Protected, begun)
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "never")
	r.rollBackTo(r.transient(), "--eager", "--on", "g1=n1")
}

// wantDropped checks that exactly one event says that a checkpoint was dropped, and why.
func (r *rig) wantDropped(id, why string) {
	r.Helper()
	other := func(text string) bool { return !strings.HasPrefix(text, id+": ") }
	told := slices.DeleteFunc(r.eventTexts(history.CheckpointDropped), other)
	if len(told) != 1 || !strings.Contains(told[0], why) {
		r.Errorf("events about the drop of %s: %q, want one with %q", id, told, why)
	}
}

func (r *rig) leaveBehind() {
	r.direct()
	older, newer := r.transient(), r.transient()
	if told := r.eventTexts(history.CheckpointDropped); len(told) > 0 {
		r.Errorf("%q, but all checkpoints so far were superseded", told)
	}
	r.rollBackTo(older, "--from", older)
	r.wantDropped(newer, "restarted from")
}

// stopUndrained stops the cluster with a transient checkpoint whose drains fail.
func (r *rig) stopUndrained() (id string) {
	r.direct()
	id = r.transient()
	r.arm("n1", string(failpoint.AgentBeforeDrainPart)+"=error")
	r.must(nil, "cluster", "stop", r.cluster)
	r.until("a drain to fail", func() bool { return r.tierStatus().GetDrainProblem() != "" })
	return id
}

func (r *rig) startAfterFailedDrain() {
	id := r.stopUndrained()
	r.startWithout(id)
	r.wantDropped(id, "afresh")

	id = r.stopUndrained()
	r.arm("n1", "")
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
	r.must(nil, "checkpoints", "verify", id)
}

func (r *rig) deleteUndrained() {
	id := r.stopUndrained()
	r.refused(fault.Internal, []string{id, "--force"}, "cluster", "delete", r.cluster)
	var deleted struct{ Dropped []string }
	r.must(&deleted, "cluster", "delete", r.cluster, "--force", "-o", "json")
	if !slices.Equal(deleted.Dropped, []string{id}) {
		r.Errorf("%+v, want %s", deleted, id)
	}
	r.wantDropped(id, "deleted")
	r.must(nil, "restart", r.cluster, "--on", "g1=n1")
	id = r.stopUndrained()
	if dropped, err := r.goClient().ForceDelete(r.Context(), r.cluster); !slices.Equal(dropped, []string{id}) {
		r.Errorf("the client has dropped %v, %v; want %s", dropped, err, id)
	}
	r.awaitEmptyTiers()
}

// withoutCoordinator runs a script in the lab's directory while the coordinator and its etcd are down.
func (r *rig) withoutCoordinator(script string) {
	pid, err := r.CoordinatorPID()
	r.check(err)
	heal, err := r.Lose(pid)
	r.check(err)
	r.check(errors.Join(run(r.Context(), "sh", "-ec", `cd "$0"; `+script, r.Dir), heal()))
	begun := time.Now()
	r.until("the nodes to register again", func() bool {
		all, err := labrun.Ask(r.Context(), r.Lab, api.OperatorClient.ListNodes, &api.ListNodesRequest{})
		absent := func(n *api.NodeInfo) bool { return n.GetLastSeenUnixNs() < begun.UnixNano() }
		return err == nil && !slices.ContainsFunc(all.GetNodes(), absent)
	})
}

func (r *rig) restoreEtcd() {
	r.direct()
	r.withoutCoordinator("cp -a etcd snapshot")
	id := r.transient()
	r.arm("n1", string(failpoint.AgentBeforePersist)+"=error")
	for range 3 { // these leave no trace in the tiers either
		if _, err := r.take("checkpoint", "--transient"); err == nil {
			r.Fatal("the round has not failed")
		}
	}
	r.arm("n1", "")
	r.withoutCoordinator("rm -r etcd; mv snapshot etcd")
	r.direct()
	r.wantDropped(id, "etcd")
}

func (r *rig) keepLabelled() {
	r.direct()
	labelled := []string{"checkpoint", "--transient", "--label", "x"}
	r.arm("n1", string(failpoint.AgentBeforeDrainPart)+"=hold("+filepath.Join(r.Dir, "held")+")@1")
	begun, id := time.Now(), r.taken(api.LevelTransient, labelled...)
	r.taken(api.LevelName(""), labelled...) // because the drain is not free
	if !slices.Contains(r.checkpointIDs(), id) {
		r.Errorf("%s is not listed during its drain", id)
	}
	r.until("the drain", func() bool { return os.Remove(filepath.Join(r.Dir, "held")) == nil })
	r.awaitEvent(history.DrainCheckpoint+history.Done, begun)
	r.must(nil, "checkpoints", "verify", id)
	r.drain() // scripts need not know that the label has done that
}

// drainReferencesOnPartner has a node drain memory that refers to a base image which it has never opened.
func (r *rig) drainReferencesOnPartner() {
	spec, disk := r.haltedSpec("[{name: g1, node: n1}]", ""), make([]byte, 1<<20)
	copy(disk, []byte{ // reads the second and third page of the disk to 0x10000 with int 13h, and halts
		0xb8, 0x00, 0x10, 0x8e, 0xc0, 0x31, 0xdb, 0xb8, 0x10, 0x02, 0xb9, 0x09, 0x00, 0x30, 0xf6, 0xcd, 0x13, 0xfa, 0xf4,
	})
	disk[510], disk[511] = 0x55, 0xaa
	_, _ = rand.Read(disk[4<<10 : 12<<10]) // never fails
	image := r.writeForAll("boot.raw", disk)
	r.must(nil, "cluster", "create", "-f", spec)
	r.must(nil, "cluster", "start", r.cluster)
	r.until("the guest to read its disk", func() bool {
		k, err := r.Checkpoint(r.Context(), &api.CheckpointRequest{Cluster: r.cluster, Full: true})
		r.check(err)
		return k.GetGuests()[0].GetMemoryOnDiskBytes() >= 8<<10
	})
	id := r.transient()
	r.blockTiers("n1")
	r.check(os.Remove(image))
	r.refused(fault.Mismatch, []string{"boot.raw"}, "checkpoints", "drain", r.cluster)
	begun := time.Now()
	r.writeForAll("boot.raw", disk)
	r.awaitEvent(history.DrainCheckpoint+history.Done, begun)
	r.must(nil, "checkpoints", "verify", id)
}
