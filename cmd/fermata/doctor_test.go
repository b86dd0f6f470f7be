package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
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
	if err := os.Mkdir(string(agent.StateDir), 0o700); err != nil {
		t.Fatal(err)
	}
	files := func() []string {
		return append(namesBelow(t, filepath.Dir(string(head))), namesBelow(t, filepath.Dir(string(agent.MemoryDir)))...)
	}
	before := files()
	checks, failed = report(t, fault.Unavailable, append([]string{"doctor", "--dir", string(head)}, flags...)...)
	if after := files(); !slices.Equal(before, after) {
		t.Errorf("files before: %q, after: %q", before, after)
	}
	if left := runningIn(t, head); len(left) > 0 {
		t.Errorf("still running: %q", left)
	}
	return checks, failed
}

// runningIn returns the command lines that name a file of the machine.
func runningIn(t *testing.T, m machineDir) (found []string) {
	t.Helper()
	commands, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range commands {
		if line, _ := os.ReadFile(path); strings.Contains(string(line), string(m)) { // it may have ended
			found = append(found, string(line))
		}
	}
	return found
}

func TestDoctor_ThatIsKilledLeavesNoGuest(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.Root)
	head, _ := initHead(t)
	head.confine(t, "agent.yaml")
	cmd := exec.Command(os.Args[0], "doctor", "--dir", string(head))
	cmd.Env = append(os.Environ(), playProgram+"=1")
	if err := errors.Join(os.Mkdir(head.file("state"), 0o700), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	kill := sync.OnceFunc(func() {
		if err := cmd.Process.Kill(); err != nil || cmd.Wait() == nil {
			t.Errorf("the doctor has ended by itself: %v", err)
		}
		// The data plane runs for as long as a guest does.
		waittest.Until(t, 2*time.Minute, "nothing is left", func() bool { return len(runningIn(t, head)) == 0 })
	})
	t.Cleanup(kill)
	waittest.Until(t, 2*time.Minute, "the guest runs", func() bool {
		consoles, _ := filepath.Glob(head.file("state/doctor*/state/guests/*/console*")) // well-formed
		return slices.ContainsFunc(consoles, func(path string) bool {
			output, _ := os.ReadFile(path) // the next look may succeed
			return strings.Contains(string(output), "#")
		})
	})
	kill()

	var agent config.Agent
	if err := config.Read(head.file("agent.yaml"), &agent); err != nil {
		t.Fatal(err)
	}
	t.Setenv(playProgram, "1")
	head.edit(t, "agent.yaml", "cgroup:", "qemu_user: no-such-user\ncgroup:") // ends the next trial early
	report(t, fault.Unavailable, "doctor", "--dir", string(head))
	for _, dir := range []string{string(agent.StateDir), filepath.Dir(string(agent.MemoryDir))} {
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			t.Errorf("the next doctor has left %v in %s (%v)", left, dir, err)
		}
	}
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
	mustrun.Need(t, mustrun.QEMU)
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
	mustrun.Need(t, mustrun.QEMU)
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
