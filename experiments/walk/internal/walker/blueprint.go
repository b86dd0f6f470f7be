package walker

import (
	"fmt"
	"strings"
	"time"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/plan"
)

// blueprint describes a cluster.
type blueprint struct {
	plan.Settings
	name  string
	pause time.Duration // the budget
	image string        // the base image in the repository

	guestKeys, networkKeys string // further ones, each after a comma; the latter for the first network
}

func (w *walker) originalBlueprint() blueprint {
	return blueprint{Settings: w.Settings, name: original, pause: w.pauseBudget(), image: "base"}
}

func (w *walker) spec(b blueprint) string {
	return fmt.Sprintf(`name: %s
networks: [%s]
policies: {pause_budget: %s, skew_budget: 0s}
defaults: {%s, disks: [%s]%s}
guests:
%s`, b.name, b.networks(), b.pause, w.machineKeys(b.Settings), b.disks(), b.guestKeys, b.entries(w.guests))
}

func (b blueprint) disks() string {
	var all []string
	for i, kind := range b.Disks {
		all = append(all, fmt.Sprintf("{name: d%d, %s}", i+1, map[plan.Disk]string{
			plan.Empty: fmt.Sprintf("size: %dMiB", diskMiB), plan.Image: "image: " + b.image,
			plan.External: "path: " + baseFile + ", format: raw",
		}[kind]))
	}
	return strings.Join(all, ", ")
}

// networkNames has a name for the network of each card.
func (b blueprint) networkNames() []string {
	return []string{"lan", "lan2", "lan3"}[:max(b.Shape.Cards, 1)]
}

func (b blueprint) networks() string {
	var all []string
	for i, name := range b.networkNames() {
		keys := "name: " + name
		if b.Shape.MTU > 0 {
			keys += fmt.Sprint(", mtu: ", b.Shape.MTU)
		}
		if i == 0 {
			keys += fmt.Sprint(", gateway: ", b.Gateway, b.networkKeys)
		}
		all = append(all, "{"+keys+"}")
	}
	return strings.Join(all, ", ")
}

// machineKeys returns what all guests have, apart from their disks.
func (w *walker) machineKeys(s plan.Settings) string {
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

func (b blueprint) entries(guests []string) (entries string) {
	for i, name := range guests {
		var cards []string
		for card, network := range b.networkNames() {
			cards = append(cards, fmt.Sprintf("{network: %s, mac: %q}", network, guest.MAC(card, i+1, len(guests))))
		}
		entries += fmt.Sprintf("  - {name: %s, nics: [%s]}\n", name, strings.Join(cards, ", "))
	}
	return entries
}
