package walker

import (
	"errors"
	"fmt"
	"os"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/protocol/api"
)

// A visitor is a cluster that lives for one step. It has what most other steps could not work with.
const visitorPrefix = "visitor"

// newVisitor describes a cluster of small guests with the seed's shape, and no disks.
func (a *act) newVisitor(prefix string) blueprint.Cluster {
	b := a.originalBlueprint()
	b.Name, b.GuestMiB, b.Disks, b.Container, b.Gateway = a.newName(prefix), 16, nil, false, false
	return b
}

// inTurn calls the parts of a step until one fails.
func inTurn(parts ...func() error) error {
	for _, part := range parts {
		if err := part(); err != nil {
			return err
		}
	}
	return nil
}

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

var tooTight = excuse.Either(excuse.Mentions("budget|waited too long|watchdog"), excuse.Exits(excuse.StatusDeadline))

// tightPause gives busy guests so small a pause budget that checkpoints are refused or given up. Those that succeed
// must be right all the same.
func (a *act) tightPause() error {
	b := a.newVisitor(visitorPrefix)
	b.Shape.Busy, b.Shape.MTU, b.GuestMiB = true, 0, plan.Pick(a.rand, 24, 48)
	b.Pause = plan.Pick(a.rand, 50*time.Millisecond, 50*time.Millisecond, 200*time.Millisecond)
	return a.visit(b, func(v *act) error {
		saved := false
		for _, flags := range []string{"--mode stop", "", v.checkpointFlags()} {
			err := v.takeUnless(tooTight, flags)
			if unexcused(err) != nil {
				return err
			}
			if err == nil {
				if err := v.judgeBudget(b.Pause); err != nil {
					return err
				}
			}
			v.saw("checkpoints with a tight budget", fmt.Sprint("taken-", err == nil))
			if saved = saved || err == nil; v.oneIn(2) {
				v.sleep(100 * time.Millisecond) // the working set opens again
			}
			if err := v.question(); err != nil {
				return err
			}
		}
		if !saved {
			return nil
		}
		return v.backAndQuestion()
	})
}

// judgeBudget checks the pauses of the latest checkpoint. Resuming takes time of its own, much on a busy machine.
func (a *act) judgeBudget(budget time.Duration) error {
	taken := a.turn.Taken[len(a.turn.Taken)-1]
	for name, pause := range taken.Pauses {
		if pause > budget+a.lease() {
			return model.LongPause.Found("%s has paused guest %s for %s, with a budget of %s", taken.ID, name, pause, budget)
		}
	}
	return nil
}

// oddMachine saves and restores guests with devices and a topology that the original lacks.
func (a *act) oddMachine() error {
	b := a.newVisitor(visitorPrefix)
	for _, key := range []string{"display: true", "guest_tool: true", "watchdog_device: true", "rng: false"} {
		b.GuestKeys += a.pick("", ", "+key)
	}
	pinned := a.oneIn(2) && len(a.guests) <= len(a.rig.Nodes)
	if pinned { // each node believes that it has all processors, but may have only one
		b.Shape.CPUs, b.GuestKeys = 1, b.GuestKeys+", pin: true"
	} else {
		b.Shape.CPUs, b.GuestKeys = 2, b.GuestKeys+", numa_nodes: 2"
	}
	return a.visit(b, func(v *act) error {
		back := func() error { return v.restore("rollback", "", v.pick("", v.loading())) }
		return inTurn(v.checkpoint, v.question, v.checkpoint, back, v.question)
	})
}

// loseStoredImage removes a base image from the repository while guests use it. Their checkpoint must restart.
func (a *act) loseStoredImage() error {
	b := a.newVisitor(visitorPrefix)
	b.Disks, b.Image = []plan.Disk{plan.Image}, b.Name
	file := a.rig.Path(b.Name + ".raw")
	defer os.Remove(file)
	if err := blueprint.WriteBase(file, [32]byte{1, byte(a.rand.Uint32()), byte(a.rand.Uint32())}); err != nil {
		return err
	}
	add := func(name string) error { return a.run("image add %s %s --format raw", name, file) }
	if err := add(b.Image); err != nil {
		return err
	}
	return a.visit(b, func(v *act) error {
		err, renamed := v.run("image remove %s", b.Image), v.oneIn(3)
		if renamed {
			err = errors.Join(err, add("other"))
		}
		if err == nil {
			err = inTurn(v.checkpoint, v.question, v.backAndQuestion)
		}
		if err == nil && renamed {
			err = v.run("image remove other")
		}
		return err
	})
}
