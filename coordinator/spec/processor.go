package spec

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// HostCPU is the CPU model that stands for everything that the nodes have in common.
const HostCPU = "host"

var (
	// machineForm matches the versions of QEMU's two PC machines. Distributions name theirs freely, as in
	// pc-q35-rhel9.6.0 and pc-q35-noble.
	machineForm = regexp.MustCompile(`^pc-(q35|i440fx)-[A-Za-z0-9][A-Za-z0-9._-]{0,47}$`)
	modelForm   = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)
	featureForm = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,63}$`)
)

// cpuNumbers are the flags that take a number, with its range.
var cpuNumbers = map[string][2]uint64{"phys-bits": {36, 52}, "tsc-frequency": {100e6, 10e9}}

// featureAliases maps other spellings of features, such as those of /proc/cpuinfo, to the names that QEMU reports.
var featureAliases = map[string]string{
	"sse3": "pni", "sse4-1": "sse4.1", "sse4-2": "sse4.2", "avx512-vnni": "avx512vnni", "avx512-vbmi2": "avx512vbmi2",
	"avx512-bitalg": "avx512bitalg",
}

// machine reads a machine type. It refuses aliases such as q35, because their meaning
// changes with the version of QEMU, and a checkpoint could then not be restarted.
func (p place) machine() string {
	s, ok := p.text()
	if ok && !machineForm.MatchString(s) {
		p.problem("%s is not a versioned PC machine type (such as %s)", clip(s), defaultMachine)
	}
	return s
}

// cpu reads a CPU model with its flags. In the result, each feature is written as +NAME or -NAME.
func (p place) cpu() string {
	s, ok := p.text()
	if !ok {
		return ""
	}
	parts := strings.Split(s, ",")
	switch parts[0] = strings.TrimSpace(parts[0]); {
	case strings.EqualFold(parts[0], HostCPU):
		parts[0] = HostCPU
	case parts[0] == "max" || parts[0] == "base":
		p.problem("%s changes with the version of QEMU; write %s, or name a model", clip(parts[0]), HostCPU)
	case !modelForm.MatchString(parts[0]):
		p.problem("%s is not a CPU model", clip(parts[0]))
	}
	for i := 1; i < len(parts); i++ {
		parts[i] = p.cpuFlag(strings.TrimSpace(parts[i]))
	}
	for _, flag := range parts[1:] {
		if name, on := strings.CutPrefix(flag, "+"); on && slices.Contains(parts, "-"+name) {
			p.problem("feature %s is turned both on and off", name)
		}
	}
	return strings.Join(parts, ",")
}

// cpuFlag returns the canonical form of one flag of a CPU model.
func (p place) cpuFlag(flag string) string {
	name, value, hasValue := strings.Cut(strings.ReplaceAll(strings.ToLower(flag), "_", "-"), "=")
	if limits, numeric := cpuNumbers[name]; numeric {
		n, err := strconv.ParseUint(value, 10, 64)
		if err != nil || n < limits[0] || n > limits[1] {
			p.problem("%s needs a number from %d to %d", clip(flag), limits[0], limits[1])
		}
		return name + "=" + strconv.FormatUint(n, 10)
	}
	sign := "+"
	switch {
	case !hasValue && strings.HasPrefix(name, "-"):
		sign, name = "-", name[1:]
	case !hasValue:
		name = strings.TrimPrefix(name, "+")
	case value == "off":
		sign = "-"
	case value != "on":
		name = ""
	}
	if !featureForm.MatchString(name) {
		p.problem("%s is not a flag of a CPU model (+FEATURE, -FEATURE, phys-bits=N or tsc-frequency=HZ)", clip(flag))
	}
	if usual, ok := featureAliases[name]; ok {
		name = usual
	}
	return sign + name
}

// fixDefaults makes the fallbacks of all open machine types, CPU models and MTUs final.
func (s *Spec) fixDefaults() {
	for i := range s.Networks {
		s.Networks[i].OpenMTU = false
	}
	for i := range s.Guests {
		s.Guests[i].OpenMachine, s.Guests[i].OpenCPU = false, false
	}
}

// SetCPU records the complete model that the guest's cpu stands for.
func (g *Guest) SetCPU(cpu string) {
	if !g.OpenCPU && g.RequestedCPU == "" && cpu != g.CPU {
		g.RequestedCPU = g.CPU
	}
	g.CPU, g.OpenCPU = cpu, false
}

// takesMachine reports whether the guest's specification may stand for the machine type of was.
func (g Guest) takesMachine(was Guest) bool { return g.OpenMachine || g.Machine == was.Machine }

// takesCPU reports whether the guest's specification may stand for the CPU model of was.
func (g Guest) takesCPU(was Guest) bool {
	asked := func(g Guest) string {
		if g.RequestedCPU != "" {
			return g.RequestedCPU
		}
		return g.CPU
	}
	return g.OpenCPU || g.CPU == was.CPU || asked(g) == asked(was)
}

// KeepMachines gives the guests the machine types and CPU models that they have in an earlier specification, provided
// that s may stand for the same machines.
func (s *Spec) KeepMachines(earlier *Spec) {
	if SameMachines(s, earlier) != nil {
		return
	}
	for i := range s.Guests {
		g := &s.Guests[i]
		was := earlier.Guests[slices.IndexFunc(earlier.Guests, func(o Guest) bool { return o.Name == g.Name })]
		g.Machine, g.CPU, g.RequestedCPU = was.Machine, was.CPU, was.RequestedCPU
		g.OpenMachine, g.OpenCPU = was.OpenMachine, was.OpenCPU
	}
}
