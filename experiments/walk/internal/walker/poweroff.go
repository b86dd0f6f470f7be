package walker

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"time"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

// offStamp comes with the request to power off, and a guest that is off counts as having it. So the model knows after
// which restores a guest must be off, and after which it must not.
const offStamp guest.Stamp = math.MaxUint32

func isOff(g *api.GuestStatus) bool { return g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF }

// powerOff lets one guest or all power off. If nothing disturbs that, it also saves, restores or drains what is left.
func (a *act) powerOff() error {
	c, victims := a.clusterNamed(a.cluster), []*api.GuestStatus{a.guest()}
	if a.Settings.Container {
		return errSkipped
	}
	if a.pick("all", "one", "one", "one") == "all" {
		victims = c.GetGuests()
	}
	a.note(func(t *turn) { t.Lossy, t.mayFall = true, t.mayFall || a.shared })
	for _, g := range victims {
		if _, err := a.probe(a.ctx, c, g, offStamp, guest.PowerOff); err != nil {
			return nil // it may still get the request
		}
	}
	if a.shared {
		a.sleep(150 * time.Millisecond)
		return nil
	}
	if err := a.awaitOff(len(victims)); err != nil {
		return err
	}
	if len(victims) == len(a.guests) {
		return a.drainNode()
	}
	then := map[string]func() error{
		"move": a.relocateToNewest, "node-drain": a.drainNode, "final": a.final,
		"kill-node": func() error { return a.saveWithout(victims[0]) },
	}
	return inTurn(a.checkpoint, then[a.pick("move", "move", "node-drain", "final", "kill-node")])
}

func (a *act) relocateToNewest() error { return a.restore("rollback", "", a.loading()+a.placement()) }

func (a *act) awaitOff(count int) error {
	return a.await(a.ctx, model.Stuck, func() error {
		c, err := a.current()
		if err == nil && len(slices.DeleteFunc(slices.Clone(c.GetGuests()), isOff)) > len(a.guests)-count {
			err = errors.New("a guest has powered off, but " + model.Describe(c))
		}
		return err
	})
}

// saveWithout takes a checkpoint while the node of a finished guest is lost, if that has no others.
func (a *act) saveWithout(finished *api.GuestStatus) error {
	others := 0
	for _, c := range a.clusters {
		for _, g := range c.GetGuests() {
			if g != finished && g.GetNode() == finished.GetNode() {
				others++
			}
		}
	}
	if others > 0 {
		return nil
	}
	n := a.nodeNamed(finished.GetNode())
	a.away(n, "power cut")
	a.note(func(t *turn) { t.mayFall = true })
	powerOn, err := n.PowerOff(a.ctx)
	err = cmp.Or(err, a.awaitLost(n))
	if a.disturbed = time.Now(); err == nil {
		err = a.take()
	}
	return errors.Join(err, powerOn())
}

// hasFinished reports whether some guests of a cluster have powered off, while all others run.
func hasFinished(c *api.Cluster) bool {
	others := slices.DeleteFunc(slices.Clone(c.GetGuests()), isOff)
	return len(others) < len(c.GetGuests()) && len(c.GetLeftovers()) == 0 && c.GetRecovery().GetPhase() != "pending" &&
		!slices.ContainsFunc(others, func(g *api.GuestStatus) bool {
			return g.GetState() != api.GuestState_GUEST_STATE_RUNNING
		})
}

// revive tells the model which guests are off, questions the others, and boots them all. A branch is removed instead.
func (a *act) revive(c *api.Cluster) error {
	a.log("  revive: %s", model.Describe(c))
	for _, g := range c.GetGuests() {
		if isOff(g) {
			a.saw("guests asked", "found-powered-off")
			now := time.Now()
			a.note(func(t *turn) {
				t.Probes = append(t.Probes, model.Probe{
					Span: model.Span{From: now, To: now}, Cluster: a.cluster, Guest: g.GetName(),
					Answer: &guest.Answer{Stamp: offStamp},
				})
			})
		} else if _, err := a.probe(a.ctx, c, g, 0, guest.Check); err != nil {
			return err
		}
	}
	a.note(func(t *turn) { t.Lossy = true })
	if a.cluster != original {
		return cmp.Or(unexcused(a.remove(a.cluster)), errRepaired)
	}
	return cmp.Or(unexcused(a.boot()), errRepaired)
}
