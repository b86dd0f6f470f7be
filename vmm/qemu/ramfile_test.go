package qemu_test

import (
	"os"
	"os/exec"
	"strconv"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
)

// logOut removes the files of QEMU's user and group in a directory, as logind does.
func logOut(t *testing.T, dir string) {
	t.Helper()
	id := strconv.Itoa(nobody)
	must(t, exec.Command("find", dir, "(", "-uid", id, "-o", "-gid", id, ")", "-delete").Run())
}

// reattach gives up a handle and returns a new one, as an agent that restarts does.
func reattach(t *testing.T, m *qemu.Machine) *qemu.Machine {
	t.Helper()
	must(t, m.Detach())
	again, err := qemu.Attach(t.Context(), m.State())
	must(t, err)
	t.Cleanup(func() { end(t, again) })
	return again
}

func TestRAMFile_SurvivesALogout(t *testing.T) {
	c := smallConfig(t, "logout")
	c.Confine = confined(t)
	m := launch(t, c)
	path := m.State().MemoryPath
	logOut(t, c.MemoryDir)
	must(t, os.Chown(path, nobody, nobody)) // as earlier releases leave it
	reattach(t, m)
	logOut(t, c.MemoryDir)
	if _, err := os.Stat(path); err != nil {
		t.Errorf("after a logout: %v", err)
	}
}

func TestRAMFile_IsReachedAfterItsRemoval(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	c := smallConfig(t, "removed")
	c.Confine = confined(t)
	m := launch(t, c)
	must(t, os.RemoveAll(c.MemoryDir))
	must(t, m.Continue(t.Context()))
	awaitSteps(t, m, 0)
	m = reattach(t, m)
	awaitSteps(t, m, 1)
	must(t, m.Trackable(t.Context()))
}
