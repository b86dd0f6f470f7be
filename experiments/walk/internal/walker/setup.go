package walker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/internal/threshold"
)

const (
	original     = "w" // the cluster that is no branch
	branchPrefix = "twig"
	baseFile     = "base.raw"
	diskMiB      = 3 // more than one leaf of an image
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
	kernel, err := os.ReadFile(w.Kernel)
	if err != nil {
		return err
	}
	if err := errors.Join(os.WriteFile(w.rig.Path("kernel"), kernel, 0o644), writeBase(w.rig.Path(baseFile), [32]byte{}),
		os.WriteFile(w.rig.Path("spec.yaml"), []byte(w.spec(w.originalBlueprint())), 0o644)); err != nil {
		return err
	}
	w.turn.From = time.Now()
	a := w.alone(ctx, original)
	for _, part := range []func() error{
		func() error { return w.awaitNodes(ctx) },
		func() error { return a.run("image add base %s --format raw", w.rig.Path(baseFile)) },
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
		Ceph: w.Ceph, OnDisk: s.RepositoryOnDisk && !w.Ceph, Cgroup: w.Cgroup,
	}
	if s.Container {
		cfg.NodeMiB, cfg.ContainerKernel = 6144, kernelSource
	}
	for _, memory := range s.Nodes {
		node := rig.NodeConfig{HugePages: memory == plan.Huge}
		if node.HugePages {
			memory = plan.Shared
		}
		node.Settings = fmt.Sprintf(`guest_memory: %s
agent_mib: 512
capture_mib: %d
lazy_mib_per_s: %d
drain_budget: %s
storage: {compression: %s, mib_per_s: %d}
`, memory, s.CaptureMiB, s.LazyMiBPerS, w.lease(), s.Compression, s.StorageMiBPerS)
		if s.Spill { // state_dir is in memory, and the file has no name
			node.Settings += fmt.Sprintf("spill_dir: %s\nspill_mib: %d\n", rig.Spill, s.SpillMiB)
		}
		cfg.Nodes = append(cfg.Nodes, node)
	}
	return cfg
}
