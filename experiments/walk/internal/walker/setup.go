package walker

import (
	"context"
	"errors"
	"os"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/sources"
	"fermata/internal/threshold"
)

const (
	original     = "w" // the cluster that is no branch
	branchPrefix = "twig"
)

// setUp starts the rig and the original cluster.
func (w *walker) setUp(ctx context.Context) (err error) {
	if w.Settings.SmallThresholds { // this process serves one seed, and its daemons inherit the variable
		if err := os.Setenv(threshold.SmallEnv, "1"); err != nil {
			return err
		}
	}
	if w.rig, err = rig.Start(ctx, w.rigConfig()); err != nil {
		return err
	}
	w.sources = &sources.Sources{Rig: w.rig, GuestDir: w.GuestDir, Program: w.Program, Log: w.log}
	kernel, err := os.ReadFile(w.Kernel)
	if err != nil {
		return err
	}
	if err := errors.Join(os.WriteFile(w.rig.Path("kernel"), kernel, 0o644),
		blueprint.WriteBase(w.rig.Path(blueprint.BaseFile), [32]byte{}),
		os.WriteFile(w.rig.Path("spec.yaml"), []byte(w.originalBlueprint().Spec()), 0o644)); err != nil {
		return err
	}
	w.turn.From = time.Now()
	a := w.alone(ctx, original)
	for _, part := range []func() error{
		func() error { return w.awaitNodes(ctx) },
		func() error { return a.run("image add base %s --format raw", w.rig.Path(blueprint.BaseFile)) },
		a.create,
		a.start,
		func() error { return a.setRecovery(w.Settings.Recovery) },
	} {
		if err := part(); err != nil {
			return unexcused(err)
		}
	}
	return w.rest(ctx, a.rand)
}

func (a *act) create() error {
	if err := a.provideSources(a.ctx); err != nil {
		return err
	}
	return a.run("cluster create -f %s", a.rig.Path("spec.yaml"))
}

func (w *walker) rigConfig() rig.Config {
	s := w.Settings
	cfg := rig.Config{
		Fermata: w.Fermata, Dir: w.Dir, Lease: w.lease(), Encrypt: s.Encrypt, TierMiB: s.TierMiB, NodeMiB: 1536,
		Ceph: w.Ceph, OnDisk: s.RepositoryOnDisk && !w.Ceph, Cgroup: w.Cgroup, Debug: s.Monitored,
	}
	if s.Container {
		cfg.NodeMiB, cfg.ContainerKernel = 6144, sources.Kernel
	}
	cfg.Nodes = blueprint.Nodes(s, w.lease())
	return cfg
}

func (w *walker) originalBlueprint() blueprint.Cluster {
	return blueprint.Cluster{
		Settings: w.Settings, Name: original, Accel: w.Accel, GuestNames: w.guests, Pause: w.pauseBudget(), Image: "base",
	}
}
