package walker

import (
	"cmp"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// harmedPrefix begins the name of a visitor whose checkpoint the walk damages.
const harmedPrefix = "harmed"

// damagePack flips a byte in the newer of two checkpoints. A restart must end with guests whose data is right.
func (a *act) damagePack() error {
	if a.Ceph || len(a.turn.Ticking) > 0 { // a new pack might be that of another cluster
		return errSkipped
	}
	b := a.newVisitor(harmedPrefix)
	b.Shape.Busy = false
	return a.visit(b, func(v *act) error {
		take := func() error { return v.take() }
		if err := inTurn(take, v.question, v.question); err != nil {
			return err
		}
		old := v.rig.Head.Files(rig.Repository)
		if err := inTurn(take, func() error { return v.stop(v.cluster) }); err != nil {
			return err
		}
		mend, err := rig.FlipLargestPack(slices.DeleteFunc(v.rig.Head.Files(rig.Repository), func(file string) bool {
			return slices.Contains(old, file)
		}))
		if err != nil {
			return err
		}
		damaged := v.turn.Taken[len(v.turn.Taken)-1].ID
		v.note(func(t *turn) {
			t.awaited = append(t.awaited, history.Damage)
			t.Lossy = true // a second restart may follow by itself
			t.Restores = append(t.Restores, model.Restore{Span: model.Span{From: time.Now()}, Cluster: v.cluster})
		})
		restart := func() error { return v.run("restart %s %s", v.cluster, v.pick("--eager", v.lazily(), v.lazily())) }
		if err := cmp.Or(inTurn(restart, v.question), mend()); err != nil {
			return err
		}
		return v.run("checkpoints verify %s", damaged) // which also takes the mark off the pack
	})
}
