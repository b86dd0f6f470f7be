package walker

import (
	"context"
	"os"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/visit"
	"fermata/protocol/api"
)

// A visitor is a cluster that lives for one step. It has what most other steps could not work with.
const visitorPrefix = visit.Prefix

// newVisitor describes a cluster of small guests with the seed's shape, and no disks.
func (a *act) newVisitor(prefix string) blueprint.Cluster {
	b := a.originalBlueprint()
	b.Name, b.GuestMiB, b.Disks, b.Container, b.Gateway = a.newName(prefix), 16, nil, false, false
	return b
}

func inTurn(parts ...func() error) error { return visit.InTurn(parts...) }

// visitor returns the act for the work on a visitor.
func (a *act) visitor(name string) *act {
	v := a.alone(a.ctx, name)
	v.rand = a.rand
	return v
}

func (a *act) createFrom(spec string) error {
	file := a.rig.Path(a.cluster + ".yaml")
	if err := os.WriteFile(file, []byte(spec), 0o644); err != nil {
		return err
	}
	return a.run("cluster create -f %s", file)
}

// visit boots a visitor, works on it, and removes it with its checkpoints.
func (a *act) visit(b blueprint.Cluster, work func(v *act) error) error {
	v := a.visitor(b.Name)
	return inTurn(func() error { return v.createFrom(b.Spec()) }, v.start, v.question,
		func() error { return work(v) }, v.dismiss)
}

func (a *act) dismiss() error {
	a.note(func(t *turn) { t.Purged, t.Forced = append(t.Purged, a.cluster), append(t.Forced, a.cluster) })
	return a.run("down %s --delete-checkpoints", a.cluster)
}

func (a *act) current() (*api.Cluster, error) {
	return ask(a.ctx, a.walker, api.OperatorClient.GetCluster, &api.GetClusterRequest{Name: a.cluster})
}

// question gives the guests of a visitor a new stamp, and has them check and change their data.
func (a *act) question() error {
	return a.await(a.ctx, model.SilentGuest, func() error {
		c, err := a.current()
		if err != nil {
			return err
		}
		return a.probeCluster(a.ctx, c, a.nextStamp(), guest.Check|guest.Scribble|guest.WriteDisks)
	})
}

func (a *act) backAndQuestion() error {
	if err := a.restore("rollback", "", a.pick("", a.loading()+a.placement())); err != nil {
		return err
	}
	return a.question()
}

// visiting makes a step of one in package visit.
func visiting(step func(*visit.Walk) error) func(*act) error {
	return func(a *act) error { return step(a.forVisit()) }
}

func (a *act) forVisit() *visit.Walk {
	return &visit.Walk{
		Ctx: a.ctx, Rig: a.rig, Rand: a.rand, Settings: a.Settings, Accel: a.Accel, Slow: a.Slow, Turn: &a.turn.Turn,
		Cluster: a.cluster, Original: original, Guests: a.guests,
		Patience: a.patience(), Lease: a.lease(), PauseBudget: a.pauseBudget(),
		NewName: a.newName, NewVisitor: a.newVisitor,
		Visitor: func(name string) *visit.Walk { return a.visitor(name).forVisit() },
		Visit:   func(b blueprint.Cluster, work func(*visit.Walk) error) error { return a.visit(b, visiting(work)) },
		Pick:    a.pick, OneIn: a.oneIn, Node: a.node,
		CheckpointFlags: a.checkpointFlags, Loading: a.loading, Lazily: a.lazily,
		Run: a.run, MustRefuse: a.mustRefuseAll, MayPass: a.mayPass, Unexcused: unexcused,
		RunOnce: func(ctx context.Context, line string) error {
			_, err := a.alone(ctx, a.cluster).callOnce(command{line: line})
			return err
		},
		CreateFrom: a.createFrom, Stop: a.stop, Dismiss: a.dismiss, Checkpoint: a.checkpoint, Take: a.take,
		TakeUnless: a.takeUnless, Restore: a.restore, Inject: a.inject, SetRecovery: a.setRecovery, Current: a.current,
		Question: a.question, BackAndQuestion: a.backAndQuestion, NextStamp: a.nextStamp,
		Stamp:      func() guest.Stamp { return a.stamp },
		KillLeader: func() { a.rig.Head.KillDaemon(); a.disturbed = time.Now() },
		Log:        a.log, Saw: a.saw, Sleep: a.sleep, Await: a.await, NoteBoot: a.noteBoot, AllowStand: a.allowStand,
	}
}

func (a *act) damagePack() error {
	if a.Ceph || len(a.turn.Ticking) > 0 { // a new pack might be that of another cluster
		return errSkipped
	}
	a.note(func(t *turn) { t.awaited = append(t.awaited, history.Damage) })
	return visit.DamagePack(a.forVisit())
}
