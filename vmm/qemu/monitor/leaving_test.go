package monitor

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/process"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

const patience = 30 * time.Second

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// panics is the end of a firmware, where the processor starts: mov cx, -1; loop $; mov dx, 0x505; mov al, 1;
// out dx, al; and hlt. That port belongs to pvpanic.
const panics = "\xb9\xff\xff\xe2\xfe\xba\x05\x05\xb0\x01\xee\xf4\xf4\xf4\xf4\xf4"

// startQEMU returns the Monitor of a paused QEMU. It has not connected yet.
func startQEMU(t *testing.T, args ...string) *Monitor {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD)
	path, err := exec.LookPath("qemu-system-x86_64")
	must(t, err)
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	must(t, err)
	defer func() { must(t, log.Close()) }()
	socket, bios := filepath.Join(dir, "qmp"), filepath.Join(dir, "bios")
	must(t, os.WriteFile(bios, append(make([]byte, 64<<10-len(panics)), panics...), 0o600))
	args = append([]string{
		"-nodefaults", "-display", "none", "-S", "-m", "16", "-accel", "tcg", "-trace", "enable=" + ShutdownTrace,
		"-bios", bios, "-device", "pvpanic", "-qmp", "unix:" + socket + ",server=on,wait=off",
	}, args...)
	proc, err := process.Start(path, args, []*os.File{log, log, log}, &syscall.SysProcAttr{})
	must(t, err)
	m := New(proc, socket, log.Name())
	t.Cleanup(func() {
		must(t, m.Detach())
		must(t, proc.Kill(context.Background()))
		must(t, proc.Release())
	})
	waittest.Until(t, patience, "the monitor", func() bool { listens, _ := vmmtest.Listens(socket); return listens })
	return m
}

// endAmidQueries starts the firmware, whose panic ends QEMU. It asks until that has happened,
// and reports whether QEMU has stopped answering instead.
func endAmidQueries(client *qmp.Client) (hung bool) {
	for command := "cont"; ; command = "query-status" {
		ctx, cancel := context.WithTimeout(context.Background(), wakeEvery)
		err := client.Execute(ctx, command, nil, nil)
		if cancel(); err != nil {
			return errors.Is(err, context.DeadlineExceeded)
		}
	}
}

// untilItHangs repeats a try that makes QEMU 7.2 hang about once in ten times. Later versions may never.
func untilItHangs(t *testing.T, try func() (m *Monitor, hung bool)) {
	t.Helper()
	for range 100 {
		m, hung := try()
		var status string
		waittest.Until(t, patience, "QEMU to end", func() (ended bool) { status, ended = m.proc.HasExited(); return ended })
		if hung {
			t.Log("it has hung, and then ended with", status)
			return
		}
	}
}

func TestQEMU_EndsAmidQueries(t *testing.T) {
	t.Parallel()
	untilItHangs(t, func() (*Monitor, bool) {
		m := startQEMU(t)
		client, err := m.Client(t.Context())
		must(t, err)
		return m, endAmidQueries(client)
	})
}

func TestQEMU_EndsThatHasHungBeforeWeConnect(t *testing.T) {
	t.Parallel()
	untilItHangs(t, func() (*Monitor, bool) {
		other := filepath.Join(t.TempDir(), "other")
		m := startQEMU(t, "-qmp", "unix:"+other+",server=on,wait=off")
		waittest.Until(t, patience, "the other monitor", func() bool { is, _ := vmmtest.Listens(other); return is })
		client, err := qmp.Dial(t.Context(), other)
		must(t, err)
		defer func() { _ = client.Close() }()
		hung := endAmidQueries(client)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if _, err := m.State(ctx); errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		return m, hung
	})
}

func TestSeeOut_LeavesAQEMUThatAnswers(t *testing.T) {
	t.Parallel()
	m := startQEMU(t, "-no-shutdown")
	client, err := m.Client(t.Context())
	must(t, err)
	must(t, client.Cont(t.Context()))
	panicked := func() bool { s, err := m.State(t.Context()); return err == nil && !s.Running }
	waittest.Until(t, patience, "the panic", panicked)
	m.seeOut(client)
	if m.wake(); !panicked() {
		t.Errorf("QEMU has not stayed as it was: %s", m.ExitReason())
	}
}
