package qemu_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/firmware"
	"fermata/vmm/qmp"
)

// restoreLike stops m, and restores it into a machine whose configuration has none of its standard devices.
func restoreLike(t *testing.T, m *qemu.Machine, change func(qemu.Config) qemu.Config) *qemu.Machine {
	t.Helper()
	must(t, m.Stop(t.Context()))
	state, err := m.SaveDevices(t.Context())
	must(t, err)
	saved, err := m.Fingerprint(t.Context())
	must(t, err)
	was, c := m.State().Config, smallConfig(t, "restored")
	c.Machine, c.MemoryBytes, c.Kernel, c.Incoming = was.Machine, was.MemoryBytes, was.Kernel, true
	restored := launch(t, change(c.Like(saved)))
	must(t, saved.Compatible(restored.State().Fingerprint))
	copyRAM(t, restored, m)
	load(t, restored, state)
	return restored
}

func generationOf(t *testing.T, m *qemu.Machine) string {
	t.Helper()
	mon, err := qmp.Dial(t.Context(), m.State().WatchdogPath)
	must(t, err)
	var id struct{ GUID string }
	must(t, errors.Join(mon.Execute(t.Context(), "query-vm-generation-id", nil, &id), mon.Close()))
	return id.GUID
}

func TestStandardDevices_FollowTheCheckpoint(t *testing.T) {
	for machine, renew := range map[string]bool{machineType: false, "pc-i440fx-7.2": true} {
		t.Run(machine, func(t *testing.T) {
			c := smallConfig(t, "first")
			c.Machine, c.Display, c.RNG, c.GenerationID = machine, true, true, qemu.NewGenerationID()
			if os.Geteuid() == 0 {
				c.Confine = confined(t)
			}
			m := launch(t, c)
			must(t, m.Continue(t.Context()))
			awaitSteps(t, m, 1)
			if picture, err := m.Screen(t.Context()); err != nil || picture.Bounds().Dx() < 640 {
				t.Errorf("screen: %v", err)
			}
			restored := restoreLike(t, m, func(c qemu.Config) qemu.Config {
				if renew {
					return c.NewGeneration()
				}
				return c
			})
			if got := generationOf(t, restored); (got != c.GenerationID) != renew {
				t.Errorf("generation %s after %s, renewed: %t", got, c.GenerationID, renew)
			}
		})
	}
}

func TestStandardDevices_AreNotAddedToARestoredGuest(t *testing.T) {
	m := launch(t, smallConfig(t, "plain"))
	c := smallConfig(t, "new")
	c.Display, c.RNG, c.GenerationID = true, true, qemu.NewGenerationID()
	now, err := c.Like(m.State().Fingerprint).NewGeneration().Preview(t.Context(), 0)
	must(t, err)
	now.KernelSHA256 = m.State().Fingerprint.KernelSHA256
	must(t, m.State().Fingerprint.Compatible(now))
	if _, err := m.Screen(t.Context()); !errors.Is(err, vmm.ErrUnsupported) {
		t.Errorf("screen of a guest without a display: %v", err)
	}
}

// The restored machine has no file with firmware or variables.
func TestUEFI_VariablesAreInTheDeviceState(t *testing.T) {
	mustrun.Need(t, mustrun.OVMF)
	c := smallConfig(t, "first")
	var err error
	c.UEFI, err = firmware.Find(firmware.Directories(), c.Machine)
	must(t, err)
	c.Kernel, c.MemoryBytes = "", 64<<20
	if os.Geteuid() == 0 {
		c.Confine = confined(t)
	}
	template, err := os.ReadFile(c.UEFI.Variables.Path)
	must(t, err)
	m := launch(t, c)
	must(t, m.Continue(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), 2*budget)
	defer cancel()
	must(t, wait.Until(ctx, 500*time.Millisecond, func() (bool, error) {
		blocks, err := m.ReadBlocks(ctx)
		variables := blocks["system.flash1"]
		return len(variables) == len(template) && !bytes.Equal(variables, template), err
	}))
	restored := restoreLike(t, m, func(c qemu.Config) qemu.Config { return c })
	sameBlocks(t, m, restored)
	must(t, restored.Continue(t.Context()))
	wantStatus(t, restored, vmm.StatusRunning)
	if now, err := os.ReadFile(c.UEFI.Variables.Path); err != nil || !bytes.Equal(now, template) {
		t.Errorf("the host's template has changed: %v", err)
	}
}
