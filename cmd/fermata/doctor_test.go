package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu/qemutest"
)

// examine runs the doctor on a new head node with more settings for its agent, and checks that it leaves nothing.
func examine(t *testing.T, settings string, flags ...string) (checks map[string]doctor.Check, failed []string) {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU, mustrun.Root)
	t.Setenv(playProgram, "1")
	head, _ := initHead(t)
	head.confine(t, "coordinator.yaml", "agent.yaml")
	head.edit(t, "agent.yaml", "cgroup:", settings+"\ncgroup:")
	var agent config.Agent
	if err := config.Read(head.file("agent.yaml"), &agent); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(agent.StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	files := func() []string {
		return append(namesBelow(t, filepath.Dir(string(head))), namesBelow(t, filepath.Dir(agent.MemoryDir))...)
	}
	before := files()
	checks, failed = report(t, fault.Unavailable, append([]string{"doctor", "--dir", string(head)}, flags...)...)
	if after := files(); !slices.Equal(before, after) {
		t.Errorf("files before: %q, after: %q", before, after)
	}
	commands, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range commands {
		if line, _ := os.ReadFile(path); strings.Contains(string(line), string(head)) { // it may have ended
			t.Errorf("still runs: %q", line)
		}
	}
	return checks, failed
}

func TestDoctor_TakesAGuestThroughItsLife(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	checks, failed := examine(t, "")
	for _, name := range []string{
		"launch", "checkpoint", "live-memory", "live-disks", "restart", "agent.repository", "coordinator.etcd",
	} {
		if checks[name].Status != doctor.OK {
			t.Errorf("%s: %+v", name, checks[name])
		}
	}
	if len(failed) > 0 || checks["kernel"].Required {
		t.Errorf("failed: %q; kernel: %+v", failed, checks["kernel"])
	}
}

func TestDoctor_NoticesAQEMUThatRefusesOurCommandLine(t *testing.T) {
	binary := qemutest.Build{}.Install(t) // in a directory that QEMU's user may enter
	picky := filepath.Join(filepath.Dir(binary), "picky")
	script := `#!/bin/sh
case "$*" in *virtio-net*) echo no such card >&2; exit 1; esac
exec ` + binary + ` "$@"`
	if err := os.WriteFile(picky, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	checks, failed := examine(t, "qemu: "+picky)
	if !slices.Equal(failed, []string{"launch"}) || !strings.Contains(checks["launch"].Found, "no such card") {
		t.Errorf("failed: %q; %+v", failed, checks["launch"])
	}
}

func TestDoctor_NoticesAQEMUThatCannotCaptureDisks(t *testing.T) {
	binary := qemutest.Build{Lacks: []string{"copy-before-write", "snapshot-access", "blockdev-backup"}}.Install(t)
	checks, failed := examine(t, "qemu: "+binary)
	c := checks["checkpoint"]
	if !slices.Equal(failed, []string{"checkpoint"}) || !strings.Contains(c.Found, "blockdev-backup") {
		t.Errorf("failed: %q; %+v", failed, c)
	}
}

func TestDoctor_ChecksTheConfigurationWithoutAGuest(t *testing.T) {
	checks, failed := examine(t, "bridges: {office: no-such-bridge}", "--no-guest")
	if _, tried := checks["launch"]; tried || !slices.Equal(failed, []string{"agent.bridges"}) {
		t.Errorf("failed: %q; %+v", failed, checks["launch"])
	}
}
