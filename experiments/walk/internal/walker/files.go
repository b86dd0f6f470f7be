package walker

import (
	"errors"
	"os"
	"slices"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
)

// moveBase renames the base image under running guests, which must be saved and restored all the same. Afterwards a
// link has the other name, because checkpoints may have recorded that.
func (a *act) moveBase() error {
	if !slices.Contains(a.Settings.Disks, plan.External) {
		return errSkipped
	}
	here, there := a.rig.Path(blueprint.BaseFile), a.rig.Path("moved.raw")
	if err := os.Rename(here, there); err != nil {
		return err
	}
	a.log("  %s has moved", blueprint.BaseFile)
	then := []func() error{a.relocateToNewest, a.drainNode, a.final}
	err := inTurn(a.checkpoint, then[a.rand.IntN(len(then))])
	return errors.Join(err, os.Rename(there, here), os.Symlink(blueprint.BaseFile, there))
}

// failSpill takes the disk for spilled memory away from a node, or lets it lose what it has got.
func (a *act) failSpill() error {
	if !a.Settings.Spill || !a.Settings.Shape.Busy || a.first.traits&(saves|onFinal) == 0 {
		return errSkipped
	}
	n := a.busyNode()
	if a.oneIn(3) {
		a.log("  %s lacks %s", n.Name, n.Dir(rig.Spill))
		return a.hold(n.Hide(a.ctx, rig.Spill))
	}
	err := errSkipped
	for a.ready(); !a.isOver(); a.sleep(10 * time.Millisecond) {
		if n.SpoilSpill() {
			err = nil
		}
	}
	return err
}

// seekSecret checks that no file of the repository or of a tier has excluded memory. Compression leaves the secret as
// it is, but encryption hides it.
func (w *walker) seekSecret() error {
	if !w.Settings.Shape.Excluded {
		return nil
	}
	file, err := w.rig.StoredFileWith(guest.Secret())
	if file != "" {
		return model.WrongData.Found("%s contains excluded memory", file)
	}
	return err
}
