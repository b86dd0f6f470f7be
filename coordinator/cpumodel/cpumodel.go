// Package cpumodel chooses the CPU model of a guest from what nodes report about their processors. It does no I/O.
package cpumodel

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

// Baseline is the oldest model of QEMU that has all of x86-64-v2. TCG emulates all of it, and does so quickly.
const Baseline = "Nehalem-v1"

// levels lists the features that x86-64-v2, v3 and v4 add (System V psABI for AMD64, section 3.1.1).
var levels = [][]string{
	{"cx16", "lahf-lm", "popcnt", "pni", "sse4.1", "sse4.2", "ssse3"},
	{"avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"},
	{"avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"},
}

// level returns how many of the levels the features reach.
func level(features []string) (n int) {
	for n < len(levels) && len(without(levels[n], features)) == 0 {
		n++
	}
	return n
}

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(f string) bool { return slices.Contains(b, f) })
}

// model compares a CPU model with a set of processors.
type model struct {
	name  string
	has   []string // its features that all of them offer
	lacks []string // its features that some do not offer
}

// Common is what several processors have in common.
type Common struct {
	features []string
	models   []model
	tscHz    uint64 // the lowest frequency; 0: some have no invariant TSC
}

// Intersect returns what the processors have in common. There must be at least one.
func Intersect(all []*api.Processor) Common {
	c := Common{features: all[0].GetFeatures(), tscHz: all[0].GetTscHz()}
	for _, p := range all[1:] {
		if !slices.Equal(c.features, p.GetFeatures()) {
			c.features = without(c.features, without(c.features, p.GetFeatures()))
		}
		c.tscHz = min(c.tscHz, p.GetTscHz())
	}
models:
	for _, first := range all[0].GetModels() {
		m := model{name: first.GetName()}
		for i, f := range all[0].GetFeatures() {
			if first.Includes(i) && slices.Contains(c.features, f) {
				m.has = append(m.has, f)
			}
		}
		for _, p := range all {
			there := p.Model(m.name)
			if there == nil {
				continue models
			}
			m.lacks = append(m.lacks, without(there.GetLacks(), m.lacks)...)
		}
		c.models = append(c.models, m)
	}
	return c
}

// better orders models by how closely they describe the processors. A feature that must be taken away counts twice,
// because software may infer it from the model's number.
func better(a, b model) int {
	return cmp.Or(cmp.Compare(len(a.has)-2*len(a.lacks), len(b.has)-2*len(b.lacks)), cmp.Compare(a.name, b.name))
}

// Best returns the best model that all processors support. That is a model without flags if one reaches their level of
// x86-64, and otherwise the result of Host. It returns "" if they have no model in common.
func (c Common) Best() string {
	whole := slices.DeleteFunc(slices.Clone(c.models), func(m model) bool {
		return len(m.lacks) > 0 || level(m.has) < level(c.features)
	})
	if len(whole) > 0 {
		return slices.MaxFunc(whole, better).name
	}
	return c.Host(nil)
}

// Host returns the closest model, with the flags that give it exactly the common features. The flags in own take
// precedence. It returns "" if the processors have no model in common.
func (c Common) Host(own []string) string {
	if len(c.models) == 0 {
		return ""
	}
	m := slices.MaxFunc(c.models, better)
	parts := []string{m.name}
	add := func(sign string, features []string) {
		for _, f := range slices.Sorted(slices.Values(features)) {
			if !slices.Contains(own, "+"+f) && !slices.Contains(own, "-"+f) {
				parts = append(parts, sign+f)
			}
		}
	}
	add("+", without(c.features, m.has))
	add("-", m.lacks)
	return strings.Join(append(parts, own...), ",")
}

// Expand replaces the model host in cpu, and adds the frequency that invtsc needs: without one, QEMU refuses to save
// the guest. Call it only if NeedsNodes reports true.
func (c Common) Expand(cpu string) (string, error) {
	name, flags := split(cpu)
	if lacksFrequency(flags) {
		if c.tscHz == 0 {
			return "", errors.New("invtsc needs KVM and an invariant TSC on every node")
		}
		flags = append(flags, fmt.Sprintf("tsc-frequency=%d", c.tscHz))
	}
	if name != spec.HostCPU {
		return strings.Join(append([]string{name}, flags...), ","), nil
	}
	if cpu = c.Host(flags); cpu == "" {
		return "", errors.New("the nodes have no CPU model in common; name a model")
	}
	return cpu, nil
}

// NeedsNodes reports whether cpu is incomplete without Expand.
func NeedsNodes(cpu string) bool {
	name, flags := split(cpu)
	return name == spec.HostCPU || lacksFrequency(flags)
}

func lacksFrequency(flags []string) bool {
	return slices.Contains(flags, "+invtsc") && number(flags, "tsc-frequency") == 0
}

func split(cpu string) (name string, flags []string) {
	parts := strings.Split(cpu, ",")
	return parts[0], parts[1:]
}

// number returns the value of a numeric flag, or 0.
func number(flags []string, name string) (n uint64) {
	for _, f := range flags {
		_, _ = fmt.Sscanf(f, name+"=%d", &n) // other flags do not match
	}
	return n
}

// Missing returns the features of cpu that p lacks, as far as p knows them. listed reports whether p knows the model.
func Missing(cpu string, p *api.Processor) (features []string, listed bool) {
	name, flags := split(cpu)
	m := cmp.Or(p.Model(name), p.Model(name+"-v1")) // versioned machine types take a name without version as v1
	for _, f := range m.GetLacks() {
		if !slices.Contains(flags, "-"+f) {
			features = append(features, f)
		}
	}
	for _, flag := range flags {
		f, on := strings.CutPrefix(flag, "+")
		if on && !slices.Contains(p.GetFeatures(), f) && (f != "invtsc" || p.GetTscHz() == 0) {
			features = append(features, f)
		}
	}
	return features, m != nil
}

// The layout of a q35 machine with much memory (pc_memory_init in QEMU's hw/i386/pc.c). An i440FX needs less.
const (
	defaultPhysBits = 40         // of named models
	lowMemory       = 2 << 30    // the part of the memory that lies below 4 GiB
	highStart       = 4 << 30    // address of the rest
	pciWindow       = 32 << 30   // follows it, at a multiple of 1 GiB
	amdHole         = 1012 << 30 // AMD reserves addresses from here to 1 TiB; memory that would reach them moves up
)

// PhysBits returns the width of physical addresses that a guest with this much memory needs on any processor.
func PhysBits(memory uint64) uint64 {
	high := (max(memory, lowMemory)-lowMemory+1<<30-1)&^(1<<30-1) + pciWindow
	if highStart+high <= amdHole {
		return defaultPhysBits
	}
	return uint64(bits.Len64(1<<40 + high - 1))
}

// Widen adds the flags to cpu that a guest with this much memory needs, unless cpu sets phys-bits itself.
func Widen(cpu string, memory uint64) string {
	if needed := PhysBits(memory); needed > defaultPhysBits && StatedPhysBits(cpu) == 0 {
		// RHEL's machine types would take the width from the host.
		return fmt.Sprintf("%s,-host-phys-bits,phys-bits=%d", cpu, needed)
	}
	return cpu
}

// StatedPhysBits returns the width of physical addresses that cpu sets, or 0.
func StatedPhysBits(cpu string) uint64 {
	_, flags := split(cpu)
	return number(flags, "phys-bits")
}
