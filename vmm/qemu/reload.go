package qemu

import (
	"context"

	"fermata/vmm/qemu/devstate"
)

// CanReloadDevices returns an error unless ReloadDevices can load this state. The guest may run.
func (m *Machine) CanReloadDevices(ctx context.Context, state []byte) error {
	return devstate.CanReload(ctx, m.devices, m.saver, state)
}

// ReloadDevices is LoadDevices for a machine that has run, and that Stop has paused. RAM must already hold the memory
// that belongs to the state.
//
// On error: the machine is unusable; Kill it.
func (m *Machine) ReloadDevices(ctx context.Context, state []byte) error {
	return m.inTurn(ctx, "load devices of guest", func() error {
		if err := m.checkStopped(ctx); err != nil {
			return err
		}
		m.reloaded = true
		return devstate.Reload(ctx, m.devices, m.saver, state)
	})
}

// closeReloaded frees what ReloadDevices has left in QEMU. What it misses is freed after the next one.
//
// Preconditions: the caller has the turn.
func (m *Machine) closeReloaded(ctx context.Context) {
	if m.reloaded {
		m.reloaded = false
		_ = devstate.CloseReloaded(ctx, m.devices)
	}
}
