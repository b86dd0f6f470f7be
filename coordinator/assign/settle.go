package assign

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fermata/coordinator/cpumodel"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Unsettled reports whether Settle has anything left to decide.
func Unsettled(s *spec.Spec) bool { return slices.ContainsFunc(s.Guests, unsettled) }

func unsettled(g spec.Guest) bool {
	return g.OpenMachine || g.OpenCPU || cpumodel.NeedsNodes(g.CPU) || cpumodel.Widen(g.CPU, g.MemoryBytes) != g.CPU
}

// Settle completes the machine types and CPU models in s from what the live nodes offer. A guest that no live node may
// run stays as it is.
//
// On error (mismatch), the nodes cannot provide a CPU model that s asks for.
func Settle(s *spec.Spec, nodes []*api.NodeInfo, w Wishes) error {
	type question struct {
		node, accel, cpu string
		openCPU          bool
	}
	type answer struct{ machine, cpu string }
	answers := map[question]answer{}
	for i := range s.Guests {
		g := &s.Guests[i]
		if !unsettled(*g) {
			continue
		}
		q := question{cmp.Or(w.On[g.Name], g.Node), g.Accel, g.CPU, g.OpenCPU}
		a, known := answers[q]
		if !known {
			// The next attempt of a job may get any other nodes, so a default must suit those, too.
			ever := keep(nodes, func(n *api.NodeInfo) bool { return n.GetAlive() && (q.node == "" || q.node == n.GetName()) })
			now := keep(ever, func(n *api.NodeInfo) bool { return w.Job == nil || n.Hosts(w.Job) })
			if len(now) == 0 {
				continue
			}
			accel := likelyAccel(g.Accel, now)
			ever, now = running(accel, g.Accel, ever), running(accel, g.Accel, now)
			a = answer{machine: newestMachine(ever), cpu: g.CPU}
			var err error
			if g.OpenCPU {
				a.cpu = cmp.Or(bestCPU(accel, ever), g.CPU)
			} else if a.cpu, err = expandCPU(g.CPU, accel, now); err != nil {
				return fault.Wrap(fault.Mismatch, err, "guest %s: cpu %s", g.Name, g.CPU)
			}
			answers[q] = a
		}
		if g.OpenMachine {
			g.Machine, g.OpenMachine = cmp.Or(a.machine, g.Machine), false
		}
		g.SetCPU(cpumodel.Widen(a.cpu, g.MemoryBytes))
	}
	return nil
}

// keep returns the nodes that meet a condition.
func keep(nodes []*api.NodeInfo, wanted func(*api.NodeInfo) bool) []*api.NodeInfo {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *api.NodeInfo) bool { return !wanted(n) })
}

// likelyAccel returns the accelerator that a guest gets if the placement has a free choice among the nodes.
func likelyAccel(specified string, nodes []*api.NodeInfo) string {
	if specified != auto {
		return specified
	}
	if slices.ContainsFunc(nodes, (*api.NodeInfo).GetKvm) {
		return kvm
	}
	return tcg
}

// running returns the nodes on which a guest runs under accel, or all nodes if there are none.
func running(accel, specified string, nodes []*api.NodeInfo) []*api.NodeInfo {
	some := keep(nodes, func(n *api.NodeInfo) bool {
		return accel == tcg || n.GetKvm() || specified == kvm && n.Processor(kvm) != nil
	})
	if len(some) == 0 {
		return nodes
	}
	return some
}

// processors returns what those of the nodes that report it offer under accel.
func processors(accel string, nodes []*api.NodeInfo) (all []*api.Processor) {
	for _, n := range nodes {
		if p := n.Processor(accel); p != nil {
			all = append(all, p)
		}
	}
	return all
}

// bestCPU returns the default CPU model, or "" if the nodes report too little. TCG gets the baseline, because it
// emulates wider vectors slowly. So do older agents, which do not report their processors.
func bestCPU(accel string, nodes []*api.NodeInfo) string {
	if all := processors(accel, nodes); accel == kvm && len(all) == len(nodes) {
		return cpumodel.Intersect(all).Best()
	}
	for _, n := range nodes {
		if !slices.Contains(n.GetQemuSupport().GetCpuModels(), cpumodel.Baseline) {
			return ""
		}
	}
	return cpumodel.Baseline
}

func expandCPU(cpu, accel string, nodes []*api.NodeInfo) (string, error) {
	if !cpumodel.NeedsNodes(cpu) {
		return cpu, nil
	}
	all := processors(accel, nodes)
	if len(all) == 0 {
		return "", fault.New(fault.Mismatch,
			"no node reports its processor under %s; upgrade the agents, or name a model", accel)
	}
	return cpumodel.Intersect(all).Expand(cpu)
}

// newestMachine returns the newest of the q35 machine types that most of the nodes have, or "" if they report none.
func newestMachine(nodes []*api.NodeInfo) string {
	count := map[string]int{}
	for _, n := range nodes {
		for _, m := range n.GetQemuSupport().GetMachineTypes() {
			if strings.HasPrefix(m, "pc-q35-") {
				count[m]++
			}
		}
	}
	if len(count) == 0 {
		return ""
	}
	return slices.MaxFunc(slices.Sorted(maps.Keys(count)), func(a, b string) int {
		_, va := machineVersion(a)
		_, vb := machineVersion(b)
		return cmp.Or(cmp.Compare(count[a], count[b]), cmp.Compare(va, vb))
	})
}

// versionedMachine matches the machine types of QEMU and of RHEL, such as pc-q35-7.2 and pc-q35-rhel9.6.0.
var versionedMachine = regexp.MustCompile(`^(pc-[a-z0-9]+)-(?:rhel)?([0-9]{1,3})\.([0-9]{1,2})(?:\.([0-9]{1,2}))?$`)

// machineVersion splits pc-q35-7.2 into pc-q35 and a number that grows with the version. The number is 0 for a type
// that is named after a release, such as Ubuntu's pc-q35-noble.
func machineVersion(name string) (family string, version int) {
	m := versionedMachine.FindStringSubmatch(name)
	if m == nil {
		parts := strings.SplitN(name, "-", 3)
		return strings.Join(parts[:min(2, len(parts))], "-"), 0
	}
	for _, digits := range m[2:] {
		n, _ := strconv.Atoi(digits) // 0 if the part is missing
		version = version*100 + n
	}
	return m[1], version
}
