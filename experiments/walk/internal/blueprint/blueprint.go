// Package blueprint turns the settings of a seed into the files that Fermata reads.
package blueprint

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/sources"
)

// Names and sizes that the steps rely on.
const (
	BaseFile = "base.raw"          // the base image outside the repository
	Quiesced = "/dev/shm/quiesced" // exists in a guest between its hooks
	diskMiB  = 3                   // more than one leaf of an image
)

// Cluster describes a cluster.
type Cluster struct {
	plan.Settings
	Name, Accel string
	GuestNames  []string
	Pause       time.Duration // the budget
	Image       string        // the base image in the repository

	GuestKeys, NetworkKeys string // further ones, each after a comma; the latter for the first network
}

// Spec returns the specification.
func (b Cluster) Spec() string {
	return fmt.Sprintf(`name: %s
networks: [%s]
policies: {pause_budget: %s, skew_budget: 0s}
defaults: {%s, disks: [%s]%s}
guests:
%s`, b.Name, b.networks(), b.Pause, b.machineKeys(), b.disks(), b.GuestKeys, b.entries(b.GuestNames))
}

func (b Cluster) disks() string {
	var all []string
	for i, kind := range b.Disks {
		all = append(all, fmt.Sprintf("{name: d%d, %s}", i+1, map[plan.Disk]string{
			plan.Empty: fmt.Sprintf("size: %dMiB", diskMiB), plan.Image: "image: " + b.Image,
			plan.External: "path: " + BaseFile + ", format: raw",
		}[kind]))
	}
	return strings.Join(all, ", ")
}

// networkNames has a name for the network of each card.
func (b Cluster) networkNames() []string {
	return []string{"lan", "lan2", "lan3"}[:max(b.Shape.Cards, 1)]
}

// shape keeps frames so small that they fit into VXLAN on the rig's cables.
func (b Cluster) shape() guest.Shape {
	if b.Queues > 0 {
		b.Shape.MTU = min(b.Shape.MTU, 9000)
	}
	return b.Shape
}

func (b Cluster) networks() string {
	var all []string
	for i, name := range b.networkNames() {
		keys := "name: " + name
		if b.shape().MTU > 0 {
			keys += fmt.Sprint(", mtu: ", b.shape().MTU)
		}
		if b.Queues > 0 {
			keys += fmt.Sprint(", transport: kernel, queues: ", b.Queues)
		}
		if i == 0 {
			keys += fmt.Sprint(", gateway: ", b.Gateway, b.NetworkKeys)
		}
		all = append(all, "{"+keys+"}")
	}
	return strings.Join(all, ", ")
}

// machineKeys returns what all guests have, apart from their disks.
func (b Cluster) machineKeys() string {
	s := b.Settings
	keys := fmt.Sprintf("memory: %dMiB, accel: %s, vcpus: %d, ", s.GuestMiB, b.Accel, max(s.Shape.CPUs, 1))
	if s.Container {
		return keys + b.containerKeys()
	}
	if s.AVX && b.Accel == "tcg" { // under KVM, the guests get it if the nodes have it
		keys += `cpu: "Nehalem-v1,+xsave,+xsaveopt,+avx", ` // QEMU 7.2 lets no guest turn XSAVE on without XSAVEOPT
	}
	if s.Shape.Excluded {
		keys += fmt.Sprintf("excluded_memory: [{start: %#x, size: %dKiB}], ", guest.ExcludedStart, guest.ExcludedBytes>>10)
	}
	return keys + fmt.Sprintf("kernel: kernel, cmdline: %q", b.shape().CommandLine())
}

func (b Cluster) entries(guests []string) (entries string) {
	for i, name := range guests {
		var cards []string
		for card, network := range b.networkNames() {
			cards = append(cards, fmt.Sprintf("{network: %s, mac: %q}", network, guest.MAC(card, i+1, len(guests))))
		}
		entries += fmt.Sprintf("  - {name: %s, nics: [%s]}\n", name, strings.Join(cards, ", "))
	}
	return entries
}

// containerKeys returns what the guests of a container have instead of a kernel.
func (b Cluster) containerKeys() string {
	var devices []string
	for i := range b.Disks {
		devices = append(devices, fmt.Sprintf("/dev/vd%c", 'c'+i)) // behind the image and the changes
	}
	keys := fmt.Sprintf("container: {image: %s, args: [%s], disk: %dMiB}",
		sources.Image, strings.Join(devices, ", "), b.ChangesMiB)
	if b.Hooks { // with "abort", no guest could be saved while a fault stops it, as in "campaign crashes"
		keys += fmt.Sprintf(", hooks: {before: [mkdir, -p, %s], freeze: true, after: [rm, -rf, %[1]s], "+
			"timeout: 30s, on_failure: continue}", Quiesced)
	}
	return keys
}

// WriteBase writes a base image, whose first half is zeros.
func WriteBase(path string, seed [32]byte) error {
	base := make([]byte, diskMiB<<20)
	if _, err := rand.NewChaCha8(seed).Read(base[len(base)/2:]); err != nil {
		return err
	}
	return os.WriteFile(path, base, 0o644)
}

// Nodes returns the configuration of the nodes.
func Nodes(s plan.Settings, drainBudget time.Duration) (nodes []rig.NodeConfig) {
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
`, memory, s.CaptureMiB, s.LazyMiBPerS, drainBudget, s.Compression, s.StorageMiBPerS)
		if s.Spill { // state_dir is in memory, and the file has no name
			node.Settings += fmt.Sprintf("spill_dir: %s\nspill_mib: %d\n", rig.Spill, s.SpillMiB)
		}
		if s.Monitored {
			node.Settings += "metrics: {listen: '127.0.0.1:7490', plaintext: true}\n"
		}
		if s.Queues > 0 {
			node.Settings += "kernel_network: {interface: eth0}\n"
		}
		if s.PlainFabric {
			node.Settings += "fabric_plaintext: true\n"
		}
		nodes = append(nodes, node)
	}
	return nodes
}
