package walker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
)

const (
	original     = "w" // the cluster that is no branch
	branchPrefix = "twig"
	diskMiB      = 3 // more than one leaf of an image
)

// setUp starts the rig and the original cluster.
func (w *walker) setUp(ctx context.Context) (err error) {
	if w.rig, err = rig.Start(ctx, w.rigConfig()); err != nil {
		return err
	}
	kernel, err := os.ReadFile(w.Kernel)
	if err != nil {
		return err
	}
	base := make([]byte, diskMiB<<20)
	if _, err := rand.NewChaCha8([32]byte{}).Read(base[len(base)/2:]); err != nil {
		return err
	}
	for name, data := range map[string][]byte{"kernel": kernel, "base.raw": base, "spec.yaml": []byte(w.spec())} {
		if err := os.WriteFile(w.rig.Path(name), data, 0o644); err != nil {
			return err
		}
	}
	w.turn.From = time.Now()
	a := w.alone(ctx, original)
	for _, part := range []func() error{
		func() error { return w.awaitNodes(ctx) },
		func() error { return a.run("image add base %s --format raw", w.rig.Path("base.raw")) },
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
		Ceph: w.Ceph,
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
			node.Settings += "spill_dir: /var/tmp\n"
		}
		cfg.Nodes = append(cfg.Nodes, node)
	}
	return cfg
}

func (w *walker) spec() string {
	var disks []string
	for i, kind := range w.Settings.Disks {
		disks = append(disks, fmt.Sprintf("{name: d%d, %s}", i+1, map[plan.Disk]string{
			plan.Empty: fmt.Sprintf("size: %dMiB", diskMiB), plan.Image: "image: base",
			plan.External: "path: base.raw, format: raw",
		}[kind]))
	}
	boots := "kernel: kernel"
	if w.Settings.Container {
		boots = w.containerKeys()
	}
	spec := fmt.Sprintf(`name: %s
networks: [{name: lan, gateway: %t}]
policies: {pause_budget: %s, skew_budget: 0s}
defaults: {memory: %dMiB, accel: %s, %s, disks: [%s]}
guests:
`, original, w.Settings.Gateway, w.patience()/4, w.Settings.GuestMiB, w.Accel, boots, strings.Join(disks, ", "))
	for i, name := range w.guests {
		spec += fmt.Sprintf("  - {name: %s, nics: [{network: lan, mac: %q}]}\n", name, guest.MAC(i+1, len(w.guests)))
	}
	return spec
}
