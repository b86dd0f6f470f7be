package visit

import (
	"errors"
	"os"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/plan"
)

// LoseStoredImage removes a base image from the repository while guests use it. Their checkpoint must restart.
func LoseStoredImage(a *Walk) error {
	b := a.NewVisitor(Prefix)
	b.Disks, b.Image = []plan.Disk{plan.Image}, b.Name
	file := a.Rig.Path(b.Name + ".raw")
	defer os.Remove(file)
	if err := blueprint.WriteBase(file, [32]byte{1, byte(a.Rand.Uint32()), byte(a.Rand.Uint32())}); err != nil {
		return err
	}
	add := func(name string) error { return a.Run("image add %s %s --format raw", name, file) }
	if err := add(b.Image); err != nil {
		return err
	}
	return a.Visit(b, func(v *Walk) error {
		err, renamed := v.Run("image remove %s", b.Image), v.Pick("renamed", "gone", "gone") == "renamed"
		if renamed {
			err = errors.Join(err, add("other"))
		}
		if err == nil {
			err = InTurn(v.Checkpoint, v.Question, v.BackAndQuestion)
		}
		if err == nil && renamed {
			err = v.Run("image remove other")
		}
		return err
	})
}
