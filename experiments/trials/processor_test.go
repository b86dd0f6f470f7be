package trials

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/coordinator/cpumodel"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/qemutest"
	"fermata/vmm/vmmtest"
)

// smallGuest writes the specification of one guest with these further keys, which boots at once.
func (r *rig) smallGuest(keys string) (file string) {
	r.Helper()
	kernel, file := filepath.Join(r.Dir, "program"), filepath.Join(r.Dir, "small.yaml")
	r.check(os.WriteFile(kernel, vmmtest.Program(), 0o644))
	r.check(os.WriteFile(file, fmt.Appendf(nil,
		"{name: %s, defaults: {memory: 64MiB, accel: tcg}, guests: [{name: g, kernel: %s, %s}]}",
		r.cluster, kernel, keys), 0o644))
	return file
}

// recorded fails the trial unless the stored specification contains all of the texts.
func (r *rig) recorded(texts ...string) {
	r.Helper()
	var shown struct {
		Spec string `json:"spec_yaml"`
	}
	r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
	for _, text := range texts {
		if !strings.Contains(shown.Spec, text) {
			r.Errorf("the stored specification lacks %q:\n%s", text, shown.Spec)
		}
	}
}

// again deletes the cluster, and creates it from a file.
func (r *rig) again(file string) {
	r.Helper()
	r.must(nil, "cluster", "stop", r.cluster)
	r.must(nil, "cluster", "delete", r.cluster)
	r.must(nil, "cluster", "create", "-f", file)
}

// Like RHEL's, this QEMU has none of the upstream machine types.
func TestProcessor_QEMUWithItsOwnMachineTypes(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	build := qemutest.RHEL()
	build.Machine = "pc-q35-el9"
	build.Install(t)
	r := newRig(t, 1)
	r.start()
	r.refused(fault.Mismatch, []string{"pc-q35-7.2 (the closest is pc-q35-el9)"},
		"cluster", "create", "-f", r.smallGuest("machine: pc-q35-7.2"))
	r.must(nil, "cluster", "create", "-f", r.smallGuest(""))
	r.recorded("machine: pc-q35-el9", "cpu: Nehalem-v1\n")
	r.must(nil, "cluster", "start", r.cluster)
	r.checkpoint()
	r.must(nil, "rollback", r.cluster)
}

func TestProcessor_CreatedAgain(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	// Earlier versions gave such constants to every file that named none.
	r.must(nil, "cluster", "create", "-f", r.smallGuest("machine: pc-q35-7.1, cpu: qemu64"))
	r.must(nil, "cluster", "start", r.cluster)
	r.checkpoint()
	r.again(r.smallGuest(""))
	r.recorded("machine: pc-q35-7.1", "cpu: qemu64")
	r.must(nil, "restart", r.cluster)

	r.again(r.smallGuest("cpu: host"))
	r.recorded("cpu: Nehalem-v1,+", ",+aes,", "cpu_requested: host")
	r.must(nil, "cluster", "start", r.cluster)
	r.checkpoint()
	r.again(r.smallGuest("cpu: host"))
	r.must(nil, "restart", r.cluster)
}

func TestProcessor_NUMAAndPinningSurviveARestart(t *testing.T) {
	r := newRig(t, 1)
	r.app.Count, r.extra = 1, "  numa_nodes: 2\n  pin: true\n"
	r.start()
	r.bring()
	r.checkpoint("--mode", "live", "--audit")
	r.must(nil, "rollback", r.cluster)
	r.ticking(bootBudget)
	var shown struct {
		Guests []struct {
			PID        int
			PinnedCPUs []int `json:"pinned_cpus"`
		}
	}
	r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", shown.Guests[0].PID))
	r.check(err)
	pinned := map[int]bool{}
	for _, thread := range threads {
		var set unix.CPUSet
		id, _ := strconv.Atoi(thread.Name()) // 0 is ourselves, and we are not pinned
		if unix.SchedGetaffinity(id, &set) != nil || set.Count() != 1 {
			continue
		}
		for _, cpu := range shown.Guests[0].PinnedCPUs {
			pinned[cpu] = pinned[cpu] || set.IsSet(cpu)
		}
	}
	if cpus := shown.Guests[0].PinnedCPUs; len(cpus) != 2 || cpus[0] == cpus[1] || !pinned[cpus[0]] || !pinned[cpus[1]] {
		t.Errorf("the guest has the processors %v, and threads are pinned to %v; want two of each", cpus, pinned)
	}
}

// QEMU checks the width of addresses when it creates a machine. The machines wait for a state, and touch no memory.
func TestProcessor_GuestsBeyondOneTiB(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	dir, err := os.MkdirTemp("/dev/shm", "fermata-trial-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // Kill has emptied it
	launch := func(cpu string, memory uint64) error {
		m, err := qemu.Launch(t.Context(), qemu.Config{
			Name: "big", Accel: qemu.TCG, Machine: "pc-q35-7.2", CPU: cpu, MemoryBytes: memory, VCPUs: 1, Incoming: true,
			Dir: filepath.Join(dir, "big"), MemoryDir: dir,
		})
		if err != nil {
			return err
		}
		return errors.Join(m.Kill(t.Context()), m.Detach())
	}
	for _, gib := range []uint64{978, 979, 1024} {
		for _, model := range []string{"qemu64", cpumodel.Baseline} { // AMD and Intel
			if err := launch(cpumodel.Widen(model, gib<<30), gib<<30); err != nil {
				t.Errorf("%s with %d GiB: %v", model, gib, err)
			}
		}
	}
	if err := launch("qemu64", 979<<30); !strings.Contains(fmt.Sprint(err), "phys-bits too low") {
		t.Errorf("979 GiB without phys-bits: %v, want QEMU's refusal", err)
	}
}
