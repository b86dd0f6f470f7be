package probe

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qmp"
)

// Processor describes what guests can have on this host under one accelerator.
type Processor struct {
	Features []string // that a checkpoint can preserve; sorted
	Models   []Model  // the baseline, and under KVM those of the host's vendor
	PhysBits int      // width of physical addresses; 0: unknown, or no limit
	TSCHz    uint64   // frequency of the invariant TSC; 0: guests cannot have one
}

// Model compares a CPU model with a Processor.
type Model struct {
	Name  string   // with its version
	Has   []string // its features among those of the Processor
	Lacks []string // its features that the host cannot offer
}

// baseline is the oldest model that has all of x86-64-v2.
const baseline = "Nehalem-v1"

// maxLacks is how many features of a model the host may lack before the model counts as unlike it.
const maxLacks = 16

var (
	versioned = regexp.MustCompile(`-v[0-9]+$`)

	// vendorModels matches the models of each vendor that have x86-64-v2. Under KVM, QEMU reports the host's vendor
	// for every model, so only the name shows it.
	vendorModels = map[string]*regexp.Regexp{
		"AuthenticAMD": regexp.MustCompile(`^(EPYC|Opteron_G[45])`),
		"HygonGenuine": regexp.MustCompile(`^Dhyana`),
		"GenuineIntel": regexp.MustCompile(`^(Nehalem|Westmere|Haswell|Broadwell|\w+(Bridge|lake|Rapids|Forest))-`),
	}

	// unwanted matches features that do not belong into a description of the host.
	unwanted = regexp.MustCompile(`^(` + strings.Join([]string{
		// The accelerator adds them to every model.
		`kvm.*`,
		// They serve nested guests.
		`vmx.*|svm.*|npt|lbrv|nrip-save|tsc-scale|vmcb-clean|flushbyasid|decodeassists|pause-filter|pfthreshold`,
		`avic|v-vmsave-vmload|vgif|vnmi`,
		// They need a PMU, enclave memory or control over idle states, which our machines lack.
		`pdcm|ds|dtes64|arch-lbr|intel-pt.*|full-width-write|perfctr-.*|perfmon-v2|sgx.*|monitor|waitpkg`,
		// They follow from the topology.
		`ht|cmp-legacy`,
		// Newer processors, kernels or QEMUs have dropped them, so a guest could not move there.
		`mpx|pcommit|3dnow|3dnowext`,
	}, "|") + `)$`)
)

// definition is an entry of query-cpu-definitions.
type definition struct {
	Name        string   `json:"name"`
	Unavailable []string `json:"unavailable-features"`
}

// expand returns the sorted features of a model, and its vendor.
func expand(ctx context.Context, mon *qmp.Client, model string) (features []string, vendor string, err error) {
	type named struct {
		Name  string                     `json:"name"`
		Props map[string]json.RawMessage `json:"props,omitempty"`
	}
	type expansion struct {
		Type  string `json:"type"`
		Model named  `json:"model"`
	}
	var reply expansion
	if err := mon.Execute(ctx, "query-cpu-model-expansion", expansion{"static", named{Name: model}}, &reply); err != nil {
		return nil, "", err
	}
	for name, value := range reply.Model.Props {
		if string(value) == "true" {
			features = append(features, name)
		}
	}
	slices.Sort(features)
	return features, strings.Trim(string(reply.Model.Props["vendor"]), `"`), nil
}

// describe returns the processor of a QEMU's accelerator. Unless ownModels is set, it lists only the baseline.
func describe(ctx context.Context, mon *qmp.Client, all []definition, ownModels bool) (Processor, error) {
	features, vendor, err := expand(ctx, mon, "max")
	if err != nil {
		return Processor{}, err
	}
	p := Processor{Features: slices.DeleteFunc(features, func(f string) bool {
		// KVM emulates Intel's MSR on other processors, and some guests do not expect it there.
		return unwanted.MatchString(f) || vendor != "GenuineIntel" && slices.Contains(archCapabilities, f)
	})}
	own := vendorModels[vendor]
	for _, d := range all {
		alike := ownModels && own != nil && own.MatchString(d.Name) && versioned.MatchString(d.Name)
		if d.Name != baseline && (!alike || len(d.Unavailable) > maxLacks) {
			continue
		}
		has, _, err := expand(ctx, mon, d.Name)
		if err != nil {
			return Processor{}, err
		}
		has = slices.DeleteFunc(has, func(f string) bool { return !slices.Contains(p.Features, f) })
		lacks := slices.Compact(slices.Sorted(slices.Values(d.Unavailable)))
		lacks = slices.DeleteFunc(lacks, func(f string) bool { return !cpuid.IsName(f) })
		p.Models = append(p.Models, Model{Name: d.Name, Has: has, Lacks: lacks})
	}
	slices.SortFunc(p.Models, func(a, b Model) int { return strings.Compare(a.Name, b.Name) })
	return p, nil
}

// cpuFlags returns the boolean properties that all CPU models have, or nil if QEMU does not list them. It leaves out
// the aliases with underscores, which specifications write with hyphens.
func cpuFlags(ctx context.Context, mon *qmp.Client) (flags []string) {
	var properties []struct {
		Name string `json:"name"`
		Type string `json:"type"`
	}
	if mon.Execute(ctx, "device-list-properties", map[string]string{"typename": "base-x86_64-cpu"}, &properties) != nil {
		return nil
	}
	for _, p := range properties {
		if (p.Type == "bool" || p.Type == "OnOffAuto") && !strings.Contains(p.Name, "_") {
			flags = append(flags, p.Name)
		}
	}
	slices.Sort(flags)
	return flags
}

// archCapabilities are the MSR IA32_ARCH_CAPABILITIES and the bits that KVM sets in it on any processor.
var archCapabilities = []string{
	"arch-capabilities", "rdctl-no", "skip-l1dfl-vmentry", "ssb-no", "mds-no", "pschange-mc-no", "taa-no", "gds-no",
	"rfds-no", "bhi-no", "its-no",
}

// KVM returns what guests can have under KVM. It returns an error if QEMU cannot use KVM here.
func (i Info) KVM(ctx context.Context) (Processor, error) {
	p, err := i.kvm(ctx)
	if err != nil {
		return Processor{}, fmt.Errorf("probe %s under kvm: %w", i.Binary, err)
	}
	return p, nil
}

func (i Info) kvm(ctx context.Context) (p Processor, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	mon, end, err := start(ctx, i.Binary, "-accel", "kvm", "-machine", "none")
	if err != nil {
		return p, err
	}
	defer func() { err = end(err) }()
	var all []definition
	if err := mon.Execute(ctx, "query-cpu-definitions", nil, &all); err != nil {
		return p, err
	}
	p, err = describe(ctx, mon, all, true)
	p.PhysBits = PhysBits()
	return p, err
}

// Confirm tries all features of p, the result of KVM, on a real machine. It removes those that the machine does not
// get, and adds the frequency of the TSC.
func (i Info) Confirm(ctx context.Context, p Processor) (Processor, error) {
	cpu := strings.Join(append([]string{"qemu64", "invtsc"}, p.Features...), ",+")
	trial, err := i.Try(ctx, Machine{Accel: "kvm", Type: "q35", CPU: cpu})
	if err != nil {
		return p, err
	}
	lacks := trial.Gap.Features()
	p.Features = slices.DeleteFunc(slices.Clone(p.Features), func(f string) bool { return slices.Contains(lacks, f) })
	if !slices.Contains(lacks, "invtsc") {
		p.TSCHz = trial.TSCHz
	}
	return p, nil
}

// PhysBits returns the width of this host's physical addresses, or 0 if it is unknown.
func PhysBits() (bits int) {
	_, _ = fmt.Sscanf(cpuInfo("address sizes"), "%d bits physical", &bits) // otherwise it stays 0
	return bits
}

// Vendor returns the vendor of this host's processors, such as GenuineIntel, or "" if it is unknown.
func Vendor() string { return cpuInfo("vendor_id") }

// cpuInfo returns a property of the first processor in /proc/cpuinfo, or "".
func cpuInfo(key string) string {
	f, err := os.Open("/proc/cpuinfo")
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // only read
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if name, value, _ := strings.Cut(lines.Text(), ":"); strings.TrimSpace(name) == key {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
