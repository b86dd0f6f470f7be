package qemu_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

// someCPUs returns the first and the last processor that this process may use.
func someCPUs(t *testing.T) []int {
	t.Helper()
	var set unix.CPUSet
	must(t, unix.SchedGetaffinity(0, &set))
	var all []int
	for cpu := 0; len(all) < set.Count(); cpu++ {
		if set.IsSet(cpu) {
			all = append(all, cpu)
		}
	}
	return []int{all[0], all[len(all)-1]}
}

func TestLaunch_NUMAAndPinning(t *testing.T) {
	for _, anonymous := range []bool{false, true} {
		c := smallConfig(t, "numa")
		c.VCPUs, c.Topology = 2, qemu.Topology{Sockets: 2, Cores: 1, Threads: 1, NUMANodes: 2}
		c.Pinning, c.AnonymousRAM = qemu.Pinning{CPUs: someCPUs(t), Nodes: []int{0, 0}}, anonymous
		slices.Reverse(c.Pinning.CPUs)
		c.Confine = confined(t)
		m := reattach(t, launch(t, c))
		must(t, m.Pin(t.Context()))
		if mem := m.Memory(); len(mem) != 2 || mem[1].Name != "ram1" || mem[1].Size != c.MemoryBytes/2 {
			t.Errorf("memory %+v, want two halves", mem)
		}
		policies, err := os.ReadFile(fmt.Sprintf("/proc/%d/numa_maps", m.PID()))
		if n := strings.Count(string(policies), " bind:0"); err != nil || n != 2 {
			t.Errorf("%d mappings are bound to NUMA node 0, want 2 (%v)", n, err)
		}
		wantVCPUs(t, m, c.Pinning.CPUs)
		must(t, m.Continue(t.Context()))
		awaitSteps(t, m, 0)
		must(t, m.Kill(t.Context()))
		if left, err := os.ReadDir(c.MemoryDir); err != nil || len(left) > 0 {
			t.Errorf("left behind: %v, %v", left, err)
		}
	}
}

// wantVCPUs checks that vCPU i is in socket and NUMA node i, and runs only on cpus[i].
func wantVCPUs(t *testing.T, m *qemu.Machine, cpus []int) {
	t.Helper()
	client, err := qmp.Dial(t.Context(), m.State().WatchdogPath)
	must(t, err)
	defer func() { _ = client.Close() }() // only read
	var vcpus []struct {
		Thread int            `json:"thread-id"`
		Props  map[string]int `json:"props"`
	}
	must(t, client.Execute(t.Context(), "query-cpus-fast", nil, &vcpus))
	for i, cpu := range cpus {
		var set unix.CPUSet
		must(t, unix.SchedGetaffinity(vcpus[i].Thread, &set))
		if p := vcpus[i].Props; set.Count() != 1 || !set.IsSet(cpu) || p["socket-id"] != i || p["node-id"] != i {
			t.Errorf("vCPU %d is at %v and may use %d processors, want only processor %d", i, p, set.Count(), cpu)
		}
	}
}
