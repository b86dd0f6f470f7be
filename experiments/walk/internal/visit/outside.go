package visit

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// outsideVisitor describes guests whose network has a key for the bridge to the outside. Busy ones send to all.
func (a *Walk) outsideVisitor(key, more string) blueprint.Cluster {
	b := a.NewVisitor(Prefix)
	b.Shape.Busy, b.Shape.MTU, b.Shape.Cards, b.NetworkKeys = true, 1500, 1, ", "+key+": "+rig.Outside+more
	return b
}

// Bridged saves and restores guests whose frames Fermata does not see. The restore may lose some.
func Bridged(a *Walk) error {
	b := a.outsideVisitor("bridge", "")
	b.Queues = 0
	return a.Visit(b, func(v *Walk) error {
		barrier, coloured := func() error { return v.Take() }, func() error { return v.Take("--cut coloured") }
		// The model will excuse the whole turn, and the second report must not excuse the first checkpoint.
		judge := func() error { return InTurn(v.Question, v.Question, v.judgeBridgedFrames) }
		if err := InTurn(v.Question, barrier, judge, coloured, judge); err != nil {
			return err
		}
		a.Turn.Lossy = true
		return v.BackAndQuestion()
	})
}

// judgeBridgedFrames accepts a lost frame only for a guest of which a checkpoint has reported that it may miss some.
// On a busy machine, a card does not always drain in time; see "Cards on bridges" in PROTOCOL.md.
func (a *Walk) judgeBridgedFrames() error {
	for _, name := range a.Guests {
		lost := slices.ContainsFunc(a.Turn.Probes, func(p model.Probe) bool {
			return p.Cluster == a.Cluster && p.Guest == name && p.Answer != nil && p.Answer.Gap[0] != 0
		})
		reported := slices.ContainsFunc(a.Turn.Taken, func(c model.Checkpoint) bool {
			return c.Cluster == a.Cluster && slices.Contains(c.MayMissFrames, name)
		})
		a.Saw("guests on bridges", fmt.Sprintf("lost-%t-reported-%t", lost, reported))
		if lost && !reported {
			return model.WrongFrames.Found("a checkpoint has silently lost a frame for guest %s on a bridge", name)
		}
	}
	return nil
}

// Uplink listens outside a cluster. What its guests send after their newest checkpoint may arrive only if the policy
// allows everything. With a policy that holds frames, it must arrive after the next one.
func Uplink(a *Walk) error {
	policy := a.Pick("drop", "allow", "hold-until-durable", "hold-until-durable")
	station, err := a.Rig.Listen()
	if err != nil {
		return err
	}
	defer station.Close()
	var heard []guest.Stamp
	hears := func(stamp guest.Stamp) bool {
		for _, frame := range station.Frames() {
			if s, ok := guest.StampOf(frame); ok && !slices.Contains(heard, s) {
				heard = append(heard, s)
			}
		}
		return slices.Contains(heard, stamp)
	}
	return a.Visit(a.outsideVisitor("uplink", ", outside: "+policy), func(v *Walk) error {
		for _, next := range []func() error{v.Question, v.BackAndQuestion} {
			stamp := v.Stamp()
			if err := station.Send(guest.Noise(len(v.Guests))...); err != nil {
				return err
			}
			v.Sleep(300 * time.Millisecond)
			if hears(stamp) && policy != "allow" {
				return model.WrongFrames.Found("with the policy %s, a frame has left before its checkpoint", policy)
			}
			if err := v.Take(); err != nil {
				return err
			}
			if err := v.awaitOutside(policy, func() bool { return hears(stamp) }); err != nil {
				return err
			}
			if err := next(); err != nil {
				return err
			}
		}
		return nil
	})
}

func (a *Walk) awaitOutside(policy string, arrived func() bool) error {
	return a.Await(a.Ctx, model.WrongFrames, func() error {
		switch is := arrived(); {
		case is && policy == "drop":
			return model.WrongFrames.Found("with the policy drop, a frame has left")
		case !is && policy != "drop":
			return errors.New("no frame leaves, although a checkpoint covers it")
		}
		return nil
	})
}
