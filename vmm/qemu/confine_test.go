package qemu_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// nobody is a user who owns no files.
const nobody = 65534

// confined returns the restrictions that an agent sets, without a cgroup.
func confined(t *testing.T) qemu.Confinement {
	t.Helper()
	mustrun.Need(t, mustrun.Root) // only root can start a process as another user
	return qemu.Confinement{UID: nobody, GID: nobody, Sandbox: true}
}

// cgroup returns the path for a new cgroup, or skips the test if cgroups cannot be created.
func cgroup(t *testing.T) string {
	t.Helper()
	mustrun.Need(t, mustrun.Cgroup)
	top, err := mustrun.CgroupDir()
	must(t, err)
	dir := filepath.Join(top, fmt.Sprintf("fermata-test-%d", os.Getpid()))
	must(t, os.Mkdir(dir, 0o755))
	t.Cleanup(func() { must(t, os.Remove(dir)) })
	return filepath.Join(dir, "guest")
}

// TestLaunch_Confined checks that everything works with a confined QEMU: it can read its
// files, we can stop and save the guest, and we can track its memory.
func TestLaunch_Confined(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	c := smallConfig(t, "confined")
	c.Confine = confined(t)
	c.Confine.Cgroup = cgroup(t)
	c.Disks = []qemu.Disk{
		{Name: "own", Path: overlayOf(t, rawDisk(t, "base.img")), Format: qemu.QCOW2, Backing: &qemu.Image{Path: rawDisk(t, "base.img"), Format: qemu.Raw}},
		{Name: "fixed", Path: rawDisk(t, "fixed.img"), Format: qemu.Raw, ReadOnly: true},
	}
	c.GuestAgent = true
	m := launch(t, c)
	status, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(m.PID()), "status"))
	must(t, err)
	for _, want := range []string{"Uid:\t65534\t65534\t65534\t65534\n", "Gid:\t65534\t65534\t65534\t65534\n", "Seccomp:\t2\n", "NoNewPrivs:\t1\n", "CapBnd:", "CapEff:\t0000000000000000\n"} {
		if !strings.Contains(string(status), want) {
			t.Errorf("status of QEMU lacks %q:\n%s", want, status)
		}
	}
	in, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(m.PID()), "cgroup"))
	must(t, err)
	if want := strings.TrimPrefix(c.Confine.Cgroup, filepath.Dir(filepath.Dir(c.Confine.Cgroup))); !strings.Contains(string(in), want+"\n") {
		t.Errorf("QEMU is in cgroups\n%swant %s among them", in, want)
	}
	must(t, m.Continue(t.Context()))
	fd, err := uffd.Take(t.Context(), uffd.Process{PID: m.PID(), Lend: m.Lend})
	must(t, err)
	must(t, fd.Close())
	must(t, m.Stop(t.Context()))
	if _, err := m.SaveDevices(t.Context()); err != nil {
		t.Error(err)
	}
	must(t, m.Continue(t.Context()))
	wantStatus(t, m, vmm.StatusRunning)
	must(t, m.Detach())
	again, err := qemu.Attach(t.Context(), m.State())
	must(t, err)
	must(t, again.Kill(t.Context()))
	if _, err := os.Stat(c.Confine.Cgroup); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat the cgroup after Kill: %v, want os.ErrNotExist", err)
	}
}

// TestLaunch_ConfinedFails checks that a failed launch removes its cgroup.
func TestLaunch_ConfinedFails(t *testing.T) {
	c := smallConfig(t, "fails")
	c.Confine = confined(t)
	c.Confine.Cgroup = cgroup(t)
	c.CPU += ",fermata-absent=on"
	m, err := qemu.Launch(t.Context(), c)
	if err == nil {
		t.Fatal("the broken machine was launched", m.Kill(t.Context()))
	}
	if _, err := os.Stat(c.Confine.Cgroup); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("stat the cgroup after a failed launch: %v, want os.ErrNotExist", err)
	}
}

// TestLaunch_OutlivesTheCgroupOfItsCaller kills the whole cgroup of the process that has
// launched QEMU, as a service manager does when it stops a service.
func TestLaunch_OutlivesTheCgroupOfItsCaller(t *testing.T) {
	c := smallConfig(t, "outlives")
	c.Confine = confined(t)
	service := cgroup(t)
	c.Confine.Cgroup = filepath.Join(filepath.Dir(service), "guest")
	service = filepath.Join(filepath.Dir(service), "service")
	must(t, os.Mkdir(service, 0o755))
	t.Cleanup(func() { must(t, os.Remove(service)) })
	config, err := json.Marshal(c)
	must(t, err)
	dir, err := os.Open(service)
	must(t, err)
	defer dir.Close()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "FERMATA_QEMU_LAUNCH="+string(config))
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd()), Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var state qemu.State
	decodeErr := json.NewDecoder(out).Decode(&state)
	killErr := os.WriteFile(filepath.Join(service, "cgroup.kill"), []byte("1"), 0) // Linux 5.14
	waitErr := cmd.Wait()
	must(t, errors.Join(decodeErr, killErr))
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGKILL {
		t.Errorf("the launching process ended with %v, want SIGKILL", waitErr)
	}
	m, err := qemu.Attach(t.Context(), state)
	must(t, err)
	wantStatus(t, m, vmm.StatusPaused)
	must(t, m.Kill(t.Context()))
}
