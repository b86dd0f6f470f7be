package visit

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// HarmedPrefix begins the name of a visitor whose checkpoint the walk damages.
const HarmedPrefix = "harmed"

// DamagePack flips a byte in the newer of two checkpoints. A restart must end with guests whose data is right.
func DamagePack(a *Walk) error {
	b := a.NewVisitor(HarmedPrefix)
	b.Shape.Busy = false
	return a.Visit(b, func(v *Walk) error {
		take := func() error { return v.Take() }
		if err := InTurn(take, v.Question, v.Question); err != nil {
			return err
		}
		old := v.Rig.Head.Files(rig.Repository)
		if err := InTurn(take, func() error { return v.Stop(v.Cluster) }); err != nil {
			return err
		}
		mend, err := rig.FlipLargestPack(slices.DeleteFunc(v.Rig.Head.Files(rig.Repository), func(file string) bool {
			return slices.Contains(old, file)
		}))
		if err != nil {
			return err
		}
		damaged := v.Turn.Taken[len(v.Turn.Taken)-1].ID
		v.Turn.Lossy = true // a second restart may follow by itself
		v.Turn.Restores = append(v.Turn.Restores,
			model.Restore{Span: model.Span{From: time.Now()}, Cluster: v.Cluster})
		restart := func() error { return v.restartPast(damaged) }
		if err := cmp.Or(InTurn(restart, v.Question), mend()); err != nil {
			return err
		}
		return v.Run("checkpoints verify %s", damaged) // which also takes the mark off the pack
	})
}

// restartPast restarts a cluster whose newest checkpoint is damaged. Whoever asks for just that one must be told.
func (a *Walk) restartPast(damaged string) error {
	switch a.Pick("latest", "latest", "named", "successor") {
	case "named":
		for _, line := range []string{"restart " + a.Cluster + " --eager --from ", "checkpoints verify "} {
			err := a.RunOnce(a.Ctx, line+damaged)
			if r, refused := errors.AsType[*excuse.Refusal](err); !refused || r.Status != excuse.StatusCorrupt {
				return model.FailedStep.Found("fermata %s%s has not reported the damage: %v", line, damaged, err)
			}
		}
	case "successor": // nobody follows the memory any more, so a recovery has to notice
		if err := a.SetRecovery(true); err != nil {
			return err
		}
		defer a.KillLeader()
	}
	return a.Run("restart %s %s", a.Cluster, a.Pick("--eager", a.Lazily(), a.Lazily()))
}
