package trials

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/guests/quick"
	"fermata/experiments/printed"
	"fermata/protocol/mustrun"
)

// TestLogins takes the steps of the tutorial with a small guest: it starts a program, restarts the guest on another
// node, and saves its disk as an image.
func TestLogins(t *testing.T) {
	r := newRig(t, 2)
	mustrun.Need(t, mustrun.Tools)
	files, image := t.TempDir(), quick.Image{Name: "plain"}
	r.check(quick.Build(t.Context(), mustrun.GuestDir(t), files, image))
	spec, solver, guest := filepath.Join(files, "cluster.yaml"), filepath.Join(files, "solver"), r.cluster+"/g1"
	r.check(os.WriteFile(spec, fmt.Appendf(nil, "{name: %s, networks: [{name: lan, gateway: true}], "+
		"guests: [{name: g1, memory: 128MiB, cloud_init: {}, %s}]}", r.cluster, image.Guest(files)), 0o644))
	r.check(os.WriteFile(solver, []byte("#!/bin/sh\nwhile sleep 1; do echo step; done\n"), 0o755))
	inGuest := func(script string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), r.Fermata, "--lab", r.Dir, "ssh", guest, script).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	r.start()
	r.must(nil, "node", "cordon", "n2")
	r.must(nil, "up", "-f", spec)
	r.must(nil, "node", "uncordon", "n2")

	r.must(nil, "cp", solver, guest+":/run/")
	pid := inGuest("/run/solver >/run/steps 2>&1 </dev/null & echo $!")
	r.checkpoint()
	inGuest("touch /run/late")
	r.must(nil, "cluster", "stop", r.cluster)
	r.must(nil, "restart", r.cluster, "--on", "g1=n2")
	var moved printed.Cluster
	r.must(&moved, "cluster", "show", r.cluster, "-o", "json")
	if node := moved.Guests[0].Node; node != "n2" {
		t.Errorf("the guest runs on %s", node)
	}
	got := inGuest("cat /proc/" + pid + "/comm; until [ -s /run/steps ]; do sleep 0.1; done; tail -n 1 /run/steps; " +
		"[ ! -e /run/late ] || echo late; ls /sys/bus/acpi/devices | grep -o QEMUVGID")
	if want := "solver\nstep\nQEMUVGID"; got != want {
		t.Errorf("after the restart, the guest says %q, want %q", got, want)
	}

	inGuest("echo 0 >/proc/sys/vm/dirty_writeback_centisecs; echo fresh >/data/cached")
	disk := filepath.Join(files, "disk.raw")
	r.must(nil, "image", "save", "solver", guest)
	r.must(nil, "image", "export", "solver", disk, "--format", "raw")
	if out, err := exec.Command("debugfs", "-R", "cat /cached", disk).Output(); string(out) != "fresh\n" {
		t.Errorf("a file that was only in the guest's cache is %q in the image: %v", out, err)
	}
}
