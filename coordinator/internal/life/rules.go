package life

import (
	"fermata/coordinator/store"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
)

// MayCheckpoint returns why the state of a cluster admits no checkpoint, or nil.
func MayCheckpoint(c store.Cluster) error {
	switch s := Of(c); {
	case s.Up():
		return nil
	case s == Waiting:
		return fault.New(fault.Invalid, "cluster %s is waiting, and has been saved already", c.Name)
	case s.Changing():
		return fault.New(fault.Busy, "cluster %s is %s", c.Name, s)
	}
	return fault.New(fault.Invalid, "cluster %s is %s; only running clusters can be checkpointed", c.Name, Word(c.State))
}

// MayDelete returns why the state of a cluster forbids its deletion, or nil. A cluster with remains may be deleted,
// because their node may never return. The caller asks the nodes that answer.
func MayDelete(c store.Cluster) error {
	switch s := Of(c); {
	case c.Waits():
		return fault.New(fault.Busy, "cluster %s is waiting; stop it first", c.Name)
	case s.Up(), s.Changing():
		return fault.New(fault.Busy, "cluster %s is %s; stop it first", c.Name, Word(c.State))
	}
	return nil
}

// MayBoot returns why the state of a cluster forbids booting its guests afresh, or nil. The caller refuses a cluster
// that is up with what the nodes say about it.
func MayBoot(c store.Cluster) error {
	if !c.Waits() {
		return nil
	}
	return fault.WithHint(fault.New(fault.Busy, "cluster %s is waiting, and goes on by itself when there is room", c.Name),
		"to boot its guests afresh, first use fermata cluster stop "+c.Name)
}

// MustStop reports whether the leader stops a cluster because its attempt has ended.
func MustStop(c store.Cluster) bool { return c.Job.ID != "" && !c.Job.Runs() && !c.AtRest() }

// SeeksRoom reports whether the leader restarts a cluster as soon as it fits. The batch system does that for a job.
func SeeksRoom(c store.Cluster) bool { return Of(c) == Waiting && c.Job.ID == "" }

// Unfenced returns the nodes that must confirm the end of a waiting cluster's old guests before the leader restarts it.
// A restart passes over silent nodes, and no operator is there to judge whether two copies may reach the outside.
func Unfenced(c store.Cluster, reachesOutside bool) []string {
	if c.Fencing != fencing.Off || !reachesOutside {
		return nil
	}
	return c.Waiting.Unended
}

// MayPlanAgain reports whether a restart that no operator has asked for may make a new plan after it has touched
// guests. That of a waiting cluster without fencing may not, because its guests may run on a node that is silent by
// now. It fails instead, so that FailRaise notes that node.
func MayPlanAgain(c store.Cluster) bool { return !c.Waits() || c.Fencing != fencing.Off }
