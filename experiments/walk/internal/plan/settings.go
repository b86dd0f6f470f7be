package plan

import (
	"math/rand/v2"

	"fermata/experiments/walk/internal/guest"
)

// Memory is a way in which a node provides guest memory.
type Memory string

// The kinds of memory.
const (
	Shared    Memory = "shared"
	Anonymous Memory = "anonymous" // whose transparent huge pages are tracked as whole chunks
	Huge      Memory = "huge"      // shared, with transparent huge pages
)

// Disk is what a disk begins as.
type Disk string

// The kinds of disks.
const (
	Empty    Disk = "empty"
	External Disk = "external" // a base image outside the repository
	Image    Disk = "image"    // one in the repository
)

// Settings describe the installation and the cluster of one seed. A rate or size of 0 means none.
type Settings struct {
	Nodes          []Memory
	TierMiB        int
	Encrypt        bool
	CaptureMiB     int
	Spill          bool
	SpillMiB       int
	Compression    string
	StorageMiBPerS int
	LazyMiBPerS    int

	RepositoryOnDisk bool
	Cgroups          bool // where the machine allows them
	Monitored        bool // the agents keep metrics and debug logs
	PlainFabric      bool // the links between nodes have no TLS
	SmallThresholds  bool // see package threshold

	Guests   int
	GuestMiB int
	Shape    guest.Shape
	AVX      bool
	Disks    []Disk
	Gateway  bool
	Queues   int  // of each card with the transport kernel; 0: the networks have the switch
	Recovery bool // is automatic at first

	Container  bool // the guests run Linux, from the image of a container
	ChangesMiB int  // the size of its writable disk
	Hooks      bool // they run programs and freeze their file systems around each cut
}

// HasDisks reports whether the guests write to any.
func (s Settings) HasDisks() bool { return len(s.Disks) > 0 || s.Container }

// FloodsAWaitingGuest reports whether a guest has to wait for slow storage, for lack of room for its old pages, while
// its queue fills up. It then loses frames; see "Slow guests" in PROTOCOL.md.
func (s Settings) FloodsAWaitingGuest() bool {
	return s.Shape.Busy && s.Shape.MTU > 1500 && s.CaptureMiB < s.Guests*s.GuestMiB && (!s.Spill || s.SpillMiB > 0)
}

// InContainers returns the settings with containers as guests. These have about eight times the data, so the limits
// grow with them. Logins need a gateway. Of the shape, their program knows nothing, and Linux uses up to two vCPUs.
func (s Settings) InContainers(seed uint64) Settings {
	r := rand.New(rand.NewPCG(seed, containerStream))
	s.Container, s.Gateway, s.Guests, s.GuestMiB = true, true, 2, 128
	s.Shape = guest.Shape{CPUs: min(s.Shape.CPUs, 2)}
	s.CaptureMiB, s.SpillMiB = max(s.CaptureMiB, 8), 0
	s.ChangesMiB, s.Hooks = Pick(r, 64, 32<<10), r.IntN(2) == 0
	s.TierMiB, s.StorageMiBPerS, s.LazyMiBPerS = 4*s.TierMiB, 8*s.StorageMiBPerS, 8*s.LazyMiBPerS
	return s
}

// Draw returns the settings of a seed, without containers and other traits.
func Draw(seed uint64) Settings {
	r := rand.New(rand.NewPCG(seed, settingsStream))
	s := Settings{
		Nodes: Pick(r, [][]Memory{
			{Shared, Shared, Shared}, {Shared, Shared, Shared}, {Shared, Shared, Shared}, {Shared, Shared},
			{Anonymous, Anonymous, Anonymous}, {Shared, Anonymous, Shared}, {Huge, Shared, Anonymous},
		}...),
		TierMiB:        Pick(r, 0, 16, 256, 256, 256, 256),
		Encrypt:        r.IntN(3) == 0,
		CaptureMiB:     Pick(r, 8, 16, 256),
		Compression:    Pick(r, "s2", "s2", "zstd", "none"),
		StorageMiBPerS: Pick(r, 0, 4, 4, 16),
		LazyMiBPerS:    Pick(r, 0, 1, 4),
		Guests:         Pick(r, 2, 2, 2, 2, 3),
		GuestMiB:       Pick(r, 16, 16, 24),
		Disks:          Pick(r, [][]Disk{nil, nil, {Empty}, {External}, {Image}, {External, Empty}}...),
		Gateway:        r.IntN(4) == 0,
		Recovery:       r.IntN(2) == 0,
	}
	if r.IntN(12) == 0 { // from 64 MiB of data on, restarts and recoveries use lazy memory unasked
		s.Guests, s.GuestMiB, s.StorageMiBPerS, s.LazyMiBPerS = 2, 80, 0, 16*s.LazyMiBPerS
	}
	if s.Spill = r.IntN(3) > 0; s.Spill && s.CaptureMiB < 256 { // so little that the guests exceed it
		s.CaptureMiB = 8
	}
	return s
}

// Pick returns one of the choices.
func Pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }
