package plan

import (
	"cmp"
	"hash/fnv"
	"math/rand/v2"
	"slices"
)

// trait is a setting that a seed has or lacks, and that flags can force or forbid.
type trait struct {
	name  string
	oneIn int // of so many seeds has it; 0: it is drawn elsewhere, or has to be forced
	give  func(*Settings, *rand.Rand)
}

// The traits that are drawn elsewhere.
const (
	spill = "spill"
	// Container is the name of the trait whose guests run Linux.
	Container = "container"
)

var traits = []trait{
	{spill, 0, func(s *Settings, _ *rand.Rand) { s.Spill = true }},
	{Container, 0, func(*Settings, *rand.Rand) {}},
	{"busy", 3, func(s *Settings, _ *rand.Rand) {
		s.Shape.Busy, s.StorageMiBPerS = true, 4*s.StorageMiBPerS // they have that much more to store
	}},
	{"large-frames", 2, func(s *Settings, r *rand.Rand) { s.Shape.MTU = Pick(r, 9000, 32000, 65520) }},
	{"two-vcpus", 3, func(s *Settings, _ *rand.Rand) { s.Shape.CPUs = 2 }},
	{"four-vcpus", 12, func(s *Settings, _ *rand.Rand) { s.Shape.CPUs = 4 }},
	{"cards", 4, func(s *Settings, r *rand.Rand) { s.Shape.Cards = Pick(r, 2, 2, 3) }},
	{"excluded-memory", 3, func(s *Settings, _ *rand.Rand) { s.Shape.Excluded = true }},
	{"avx", 3, func(s *Settings, _ *rand.Rand) { s.AVX = true }},
	{"small-thresholds", 2, func(s *Settings, _ *rand.Rand) { s.SmallThresholds = true }},
	{"small-capture", 4, func(s *Settings, r *rand.Rand) { // writers wait for the sweep, or for a spill that fills up
		s.CaptureMiB, s.SpillMiB, s.StorageMiBPerS = Pick(r, 4, 6), Pick(r, 0, 0, 4), cmp.Or(s.StorageMiBPerS, 16)
	}},
	{"disk-repository", 6, func(s *Settings, _ *rand.Rand) { s.RepositoryOnDisk = true }},
	{"cgroups", 3, func(s *Settings, _ *rand.Rand) { s.Cgroups = true }},
	{"monitored", 4, func(s *Settings, _ *rand.Rand) { s.Monitored = true }},
	{"plain-fabric", 6, func(s *Settings, _ *rand.Rand) { s.PlainFabric = true }},
	{"huge-pages", 0, func(s *Settings, _ *rand.Rand) { s.Nodes = []Memory{Anonymous, Huge, Anonymous} }},
	{"anonymous", 0, func(s *Settings, _ *rand.Rand) { s.Nodes = []Memory{Anonymous, Anonymous, Anonymous} }},
	{"kernel-net", 0, func(s *Settings, r *rand.Rand) {
		s.Queues, s.Nodes = Pick(r, 1, 1, 2), append(s.Nodes, Shared)[:3]
	}},
}

// Traits returns the names of the settings that can be forced or forbidden.
func Traits() (names []string) {
	for _, t := range traits {
		names = append(names, t.name)
	}
	return names
}

// Choose returns the settings of a seed, with some traits and without others. Each trait has a random stream of its
// own, so the rest stays as the seed has drawn it.
func Choose(seed uint64, with, without []string) Settings {
	s := Draw(seed)
	s.Spill = s.Spill && !slices.Contains(without, spill)
	for _, forced := range []bool{false, true} { // a forced one has the last word
		for _, t := range traits {
			r := t.stream(seed)
			drawn := r.IntN(max(t.oneIn, 1)) == 0 && t.oneIn > 0 && !slices.Contains(without, t.name)
			if slices.Contains(with, t.name) == forced && (forced || drawn) {
				t.give(&s, r)
			}
		}
	}
	if slices.Contains(with, Container) || seed%4 == 2 && !slices.Contains(without, Container) {
		return s.InContainers(seed)
	}
	return s
}

func (t trait) stream(seed uint64) *rand.Rand {
	h := fnv.New64()
	_, _ = h.Write([]byte(t.name)) // it cannot fail
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}
