package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/fault"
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
	qemutest.Build{Machine: "pc-q35-el9"}.Install(t)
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
