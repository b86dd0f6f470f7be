package qemu_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

func readyPause(t *testing.T, m *qemu.Machine) {
	t.Helper()
	must(t, m.ReadySave(t.Context()))
	must(t, m.ReadyPause(t.Context()))
}

// running returns a guest that has booted, and a connection to its watchdog's monitor.
func running(t *testing.T, c qemu.Config) (*qemu.Machine, *qmp.Client) {
	t.Helper()
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	awaitSteps(t, m, 1)
	other, err := qmp.Dial(t.Context(), m.State().WatchdogPath)
	must(t, err)
	t.Cleanup(func() { must(t, other.Close()) })
	return m, other
}

// restoreFrom loads a state of m, which has not run since, into a new machine with the configuration of c.
func restoreFrom(t *testing.T, m *qemu.Machine, c qemu.Config, state []byte) *qemu.Machine {
	t.Helper()
	c.Incoming = true
	restored := launch(t, c)
	copyRAM(t, restored, m)
	load(t, restored, state)
	sameBlocks(t, m, restored)
	return restored
}

func TestCues_PauseWithoutTheMainMonitor(t *testing.T) {
	config := func(name string) qemu.Config {
		c := smallConfig(t, name)
		c.Disks, c.Display = []qemu.Disk{overlayDisk(t, 0)}, true
		return c
	}
	m, _ := running(t, config("cued"))
	s, err := prepareSnapshot(t, m)
	must(t, err)
	readyPause(t, m)
	before := m.Commands(t.Context())
	must(t, m.Stop(t.Context()))
	captured, err := m.CaptureDevices(t.Context())
	must(t, err)
	must(t, s.Fix(t.Context()))
	if n := m.Commands(t.Context()) - before; n != 0 {
		t.Errorf("%d commands were sent whole during the pause", n)
	}
	state, err := captured(t.Context())
	must(t, err)
	restored := restoreFrom(t, m, config("restored"), state)
	must(t, restored.Continue(t.Context()))
	awaitSteps(t, restored, 100)

	before = m.Commands(t.Context())
	must(t, m.Continue(t.Context()))
	if n := m.Commands(t.Context()) - before; n != 0 {
		t.Errorf("%d commands were sent whole to end the pause", n)
	}
	wantStatus(t, m, vmm.StatusRunning)
	_, err = s.Open(t.Context())
	must(t, errors.Join(err, s.Close(t.Context())))
}

func TestCues_KeepTheirPromises(t *testing.T) {
	c := smallConfig(t, "cued")
	c.Machine = "pc-i440fx-7.2" // devices can be added to its bus
	m, other := running(t, c)

	t.Run("somebody else resumes the guest", func(t *testing.T) {
		for _, saved := range []bool{false, true} {
			readyPause(t, m)
			must(t, m.Stop(t.Context()))
			if saved {
				_, err := m.CaptureDevices(t.Context())
				must(t, err)
			}
			must(t, other.Cont(t.Context())) // as the watchdog does
			must(t, other.Stop(t.Context()))
			if !saved {
				if _, err := m.CaptureDevices(t.Context()); !errors.Is(err, vmm.ErrNotStopped) {
					t.Errorf("capture: %v, want ErrNotStopped", err)
				}
			}
			if err := m.Continue(t.Context()); !errors.Is(err, vmm.ErrRan) {
				t.Errorf("saved %t: continue: %v, want ErrRan", saved, err)
			}
			wantStatus(t, m, vmm.StatusRunning)
		}
	})

	t.Run("a late stop is not overtaken", func(t *testing.T) {
		readyPause(t, m)
		must(t, syscall.Kill(m.PID(), syscall.SIGSTOP))
		waittest.Until(t, budget, "QEMU to stand still", func() bool { return frozen(m.PID()) })
		before := m.Commands(t.Context())
		if err := m.Stop(impatient{context.Background()}); !errors.Is(err, qmp.ErrUnanswered) {
			t.Errorf("stop: %v, want ErrUnanswered", err)
		}
		m.ForgetPause()
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := m.Continue(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("continue: %v, want context.DeadlineExceeded", err)
		}
		must(t, syscall.Kill(m.PID(), syscall.SIGCONT))
		if n := m.Commands(t.Context()) - before; n != 0 {
			t.Errorf("%d commands were sent before stop was answered", n)
		}
		must(t, m.Continue(t.Context()))
		wantStatus(t, m, vmm.StatusRunning)
	})

	// To QEMU, the agent's death is the same: the connections end.
	t.Run("a cue that is given up is discarded", func(t *testing.T) {
		readyPause(t, m)
		m.ForgetPause()
		next, err := qmp.Connect(t.Context(), filepath.Join(m.State().Config.Dir, "cue0.sock"))
		must(t, err)
		_, err = next.Write([]byte(`}`))
		must(t, err)
		var answer []byte
		waittest.Until(t, budget, "QEMU to refuse the brace", func() bool {
			more := make([]byte, 4096)
			must(t, next.SetReadDeadline(time.Now().Add(budget)))
			n, err := next.Read(more)
			must(t, err)
			answer = append(answer, more[:n]...)
			return bytes.Contains(answer, []byte("JSON parse error"))
		})
		must(t, next.Close())
		wantStatus(t, m, vmm.StatusRunning)
	})

	t.Run("a machine without cues is paused all the same", func(t *testing.T) {
		must(t, os.Remove(filepath.Join(m.State().Config.Dir, "cue0.sock")))
		readyPause(t, m)
		must(t, m.Stop(t.Context()))
		captured, err := m.CaptureDevices(t.Context())
		must(t, errors.Join(err, m.Continue(t.Context())))
		_, err = captured(t.Context())
		must(t, err)
	})

	t.Run("a block that was added is noticed", func(t *testing.T) {
		readyPause(t, m)
		device := map[string]string{"driver": "virtio-rng-pci", "romfile": c.Kernel}
		must(t, other.Execute(t.Context(), "device_add", device, nil))
		must(t, m.Stop(t.Context()))
		captured, err := m.CaptureDevices(t.Context())
		must(t, errors.Join(err, m.Continue(t.Context())))
		if _, err = captured(t.Context()); err == nil || !strings.Contains(err.Error(), "memory has changed") {
			t.Errorf("%v, want an error about the machine's memory", err)
		}
	})
}

// impatient is a context that ends between the last byte of a cue and its reply. Only the wait for the reply asks Err.
type impatient struct{ context.Context }

func (impatient) Err() error { return context.DeadlineExceeded }

// frozen reports whether all threads of a process are stopped by a signal.
func frozen(pid int) bool {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // fails only for a bad pattern
	return !slices.ContainsFunc(paths, func(path string) bool {
		stat, _ := os.ReadFile(path) // the thread may have ended
		return !bytes.Contains(stat, []byte(") T "))
	})
}

// The firmware asks for new ACPI tables between ReadyPause and the pause.
func TestCues_SaveTablesThatHaveChanged(t *testing.T) {
	m := launch(t, smallConfig(t, "boots"))
	readyPause(t, m)
	must(t, m.Continue(t.Context()))
	awaitSteps(t, m, 1)
	must(t, m.Stop(t.Context()))
	captured, err := m.CaptureDevices(t.Context())
	must(t, err)
	state, err := captured(t.Context())
	must(t, err)
	restoreFrom(t, m, smallConfig(t, "restored"), state)
}

func TestCues_NoticeADiskError(t *testing.T) {
	c := smallConfig(t, "full")
	c.Kernel, c.Disks = "", []qemu.Disk{overlayDisk(t, 256<<10)} // an empty overlay has this size
	must(t, os.WriteFile(c.Disks[0].Backing.Path, append(writer, make([]byte, 8<<20-len(writer))...), 0o600))
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	for range 2 { // the error comes after ReadyPause, as a rule, and then before it
		readyPause(t, m)
		waittest.Until(t, budget, "the guest to write to its disk", func() bool {
			status, err := m.Status(t.Context())
			must(t, err)
			return status == vmm.StatusIOError
		})
		if err := m.Stop(t.Context()); !errors.Is(err, vmm.ErrIOError) {
			t.Errorf("stop: %v, want ErrIOError", err)
		}
	}
}
