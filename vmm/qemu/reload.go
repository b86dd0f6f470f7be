package qemu

import (
	"context"

	"fermata/vmm/qemu/devstate"
)

// CanReloadDevices returns an error unless ReloadDevices can load this state. The guest may run.
func (m *Machine) CanReloadDevices(ctx context.Context, state []byte) error {
	return devstate.CanReload(ctx, m.devices, m.saver, state)
}

// Abandon is Stop for a guest that is to go back to a checkpoint. Its present state is lost. From now on no device
// writes to RAM, so the caller can put that back, and then call ReloadDevices. A paused guest runs for a moment first.
//
// On error: the machine is unusable; Kill it.
func (m *Machine) Abandon(ctx context.Context) error {
	return m.inTurn(ctx, "give up the state of guest", func() error {
		m.monitor.Resets().End()
		if err := devstate.Abandon(ctx, m.devices); err != nil {
			return err
		}
		pause, err := m.monitor.WatchPause(ctx)
		if err != nil {
			return err
		}
		m.pause.Store(pause)
		return m.disks.Confirm(ctx)
	})
}

// ReloadDevices is LoadDevices for a machine that has run, and that Abandon has paused. RAM must already hold the
// memory that belongs to the state. Under TCG, it fails unless QEMU shows that it has forgotten the guest's old code.
//
// On error: the machine is unusable; Kill it.
func (m *Machine) ReloadDevices(ctx context.Context, state []byte) error {
	return m.inTurn(ctx, "load devices of guest", func() error {
		if err := m.checkStopped(ctx); err != nil {
			return err
		}
		m.reloaded = true
		defer m.monitor.Resets().Begin(m.state.Config.resetsPath())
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
