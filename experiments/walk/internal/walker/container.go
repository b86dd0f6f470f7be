package walker

import (
	"context"
	"errors"
	"os"

	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/sources"
)

// replaceImage restarts the cluster after its image and its kernel were rebuilt or removed. The guests know their
// edition, and read all of it as each new incarnation does.
func (a *act) replaceImage() error {
	if err := a.changeSources(); err != nil {
		return err
	}
	return a.restart()
}

func (a *act) changeSources() error {
	if a.oneIn(3) {
		a.log("  the image and the kernel are removed")
		return a.sources.Remove()
	}
	if err := a.sources.Rebuild(context.WithoutCancel(a.ctx)); err != nil {
		return err
	}
	return a.run("container pull %s", a.rig.Path(sources.Image))
}

// loseImage exports a checkpoint with its bases, deletes all that its guests have booted from, and restarts it from an
// import. The cache stays so until a cluster has to boot. Branches go first, because they have those files open.
func (a *act) loseImage() error {
	a = a.alone(a.ctx, original)
	if err := errors.Join(a.sources.Refill(), a.removeBranches()); err != nil {
		return err
	}
	if err := a.take(); err != nil {
		return err
	}
	id, file := a.turn.Taken[len(a.turn.Taken)-1].ID, a.rig.Path(a.newName("export"))
	defer func() { _ = os.Remove(file) }() // it ends with the rig anyway
	if err := a.withStable(id, "checkpoints export --with-bases -f "+file); err != nil {
		return err
	}
	if err := a.stop(original); err != nil {
		return err
	}
	if a.oneIn(2) {
		if err := unexcused(a.delete(id)); err != nil {
			return err
		}
	}
	if err := a.emptyCache(); err != nil {
		return err
	}
	if err := a.run("checkpoints import -f %s --bases %s", file, a.rig.Path(sources.BasesDir)); err != nil {
		return err
	}
	a.noteImport(id)
	return a.restore("restart", id, a.loading()+a.pick("", a.placement()))
}

// emptyCache deletes the files of the original cluster.
func (w *walker) emptyCache() error {
	s, err := spec.Stored(original, w.clusterNamed(original).GetSpecYaml())
	if err != nil {
		return err
	}
	return w.sources.Lose(s.Guests[0].Disks[0].Path, s.Guests[0].Kernel, s.Guests[0].Initrd)
}

// provideSources builds the sources if the guests need them and they are missing.
func (w *walker) provideSources(ctx context.Context) error {
	if !w.Settings.Container {
		return nil
	}
	return w.sources.Provide(ctx)
}
