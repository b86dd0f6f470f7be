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
	"fermata/internal/threshold"
)

const (
	original     = "w" // the cluster that is no branch
	branchPrefix = "twig"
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
	return fmt.Sprintf(`name: %s
networks: [%s]
policies: {pause_budget: %s, skew_budget: 0s}
defaults: {%s, disks: [%s]}
guests:
%s`, original, w.networks(), w.pauseBudget(), w.machineKeys(), strings.Join(disks, ", "), w.guestEntries())
}

// networkNames has a name for the network of each card.
func (w *walker) networkNames() []string {
	return []string{"lan", "lan2", "lan3"}[:max(w.Settings.Shape.Cards, 1)]
}

func (w *walker) networks() string {
	var all []string
	for i, name := range w.networkNames() {
		keys := fmt.Sprintf("name: %s, gateway: %t", name, w.Settings.Gateway && i == 0)
		if mtu := w.Settings.Shape.MTU; mtu > 0 {
			keys += fmt.Sprint(", mtu: ", mtu)
		}
		all = append(all, "{"+keys+"}")
	}
	return strings.Join(all, ", ")
}

// machineKeys returns what all guests have, apart from their disks.
func (w *walker) machineKeys() string {
	s := w.Settings
	keys := fmt.Sprintf("memory: %dMiB, accel: %s, vcpus: %d, ", s.GuestMiB, w.Accel, max(s.Shape.CPUs, 1))
	if s.Container {
		return keys + w.containerKeys()
	}
	if s.AVX && w.Accel == "tcg" { // under KVM, the guests get it if the nodes have it
		keys += `cpu: "Nehalem-v1,+xsave,+xsaveopt,+avx", ` // QEMU 7.2 lets no guest turn XSAVE on without XSAVEOPT
	}
	if s.Shape.Excluded {
		keys += fmt.Sprintf("excluded_memory: [{start: %#x, size: %dKiB}], ", guest.ExcludedStart, guest.ExcludedBytes>>10)
	}
	return keys + fmt.Sprintf("kernel: kernel, cmdline: %q", s.Shape.CommandLine())
}

func (w *walker) guestEntries() (entries string) {
	for i, name := range w.guests {
		var cards []string
		for card, network := range w.networkNames() {
			cards = append(cards, fmt.Sprintf("{network: %s, mac: %q}", network, guest.MAC(card, i+1, len(w.guests))))
		}
		entries += fmt.Sprintf("  - {name: %s, nics: [%s]}\n", name, strings.Join(cards, ", "))
	}
	return entries
}
